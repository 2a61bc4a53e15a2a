package bench

import (
	"fmt"
	"net/netip"
	"strings"
)

// rootlessKitScript runs rootlesskit in a host of the lab with a single user. It
// replaces the helpers newuidmap and newgidmap and their files, which are for machines
// with subordinate users.
const rootlessKitScript = `set -e
cd "$1"; shift
printf '#!/bin/sh\necho 0 0 1 > /proc/$1/uid_map\n' > newuidmap
printf '#!/bin/sh\necho 0 0 1 > /proc/$1/gid_map\n' > newgidmap
chmod +x newuidmap newgidmap
echo root:1:1 > subid
mount --bind subid /etc/subuid
mount --bind subid /etc/subgid
export PATH="$PWD:$PATH" XDG_RUNTIME_DIR="$PWD" HOME="$PWD"
exec rootlesskit --state-dir="$PWD/state" "$@"
`

// rootlessKit returns the command that runs its arguments behind slirp4netns, with the port driver of rootless Docker.
// That is the fastest one in rootlesskit's manual. dir is an empty directory.
func (p *plane) rootlessKit(dir string) []string {
	options := []string{"--net=slirp4netns", "--mtu=" + number(tapMTU), "--disable-host-loopback", "--port-driver=builtin"}
	p.options = strings.Join(options, " ")
	return append([]string{"unshare", "--mount", "sh", "-c", rootlessKitScript, "rootlesskit", dir}, options...)
}

// buildRootlessKit publishes the ports of b's sink on host a like rootless Docker does,
// with rootlesskit's port driver.
func (p *plane) buildRootlessKit() error {
	if p.setup.ipv6 {
		return errIPv4Only
	}
	p.proxied = true
	e := p.ends[1]
	e.host = p.ends[0].host
	e.wrap = p.rootlessKit(p.lab.TempDir())
	for _, port := range sinkPorts {
		for _, protocol := range []string{"tcp", "udp"} {
			e.wrap = append(e.wrap, "-p", fmt.Sprintf("127.0.0.1:%d:%d/%s", port, port, protocol))
		}
	}
	e.addr = netip.AddrPortFrom(netip.IPv4Unspecified(), sinkPort)
	p.reachPublished()
	return nil
}
