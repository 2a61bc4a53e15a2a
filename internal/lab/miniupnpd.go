package lab

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// miniupnpdRules is a home router's firewall. Searches for UPnP devices arrive by multicast only.
const miniupnpdRules = `
table inet filter {
	chain input { type filter hook input priority 0; ip daddr 192.168.1.1 udp dport 1900 drop; }
	chain forward { type filter hook forward priority 0; policy drop; iifname "lan" accept; ct state established accept; jump miniupnpd; }
	chain miniupnpd { }
	chain prerouting { type nat hook prerouting priority -100; jump prerouting_miniupnpd; }
	chain postrouting { type nat hook postrouting priority 100; jump postrouting_miniupnpd; oifname "wan" masquerade; }
	chain prerouting_miniupnpd { }
	chain postrouting_miniupnpd { }
}`

const miniupnpdConfig = `ext_ifname=wan
listening_ip=lan
enable_natpmp=yes
enable_upnp=yes
ipv6_disable=yes
secure_mode=yes
uuid=6a2b3c0e-0000-4000-8000-000000000001
allow 1024-65535 192.168.1.0/24 1024-65535
deny 0-65535 0.0.0.0/0 0-65535
`

// Miniupnpd makes a host a home router that maps ports by PCP, NAT-PMP and UPnP, between its
// interfaces lan, with 192.168.1.1/24, and wan. Debian's miniupnpd does so only if wan has an
// address that is neither private nor for documentation.
func (l *Lab) Miniupnpd(tb Skipper, router *Host) *Process {
	tb.Helper()
	daemon := Program(tb, "miniupnpd")
	router.Sysctl("net.ipv4.ip_forward", "1")
	router.Nft(tb, miniupnpdRules, "-f", "-")
	config := filepath.Join(l.TempDir(), "miniupnpd.conf")
	if err := os.WriteFile(config, []byte(miniupnpdConfig), 0o600); err != nil {
		tb.Fatalf("lab: %v", err)
	}
	return router.Start(exec.Command(daemon, "-d", "-f", config, "-P", config+".pid"))
}

// Nft runs nft(8) in the host's namespace, with input, and returns its output.
func (h *Host) Nft(tb Skipper, input string, args ...string) string {
	tb.Helper()
	var out, errors strings.Builder
	cmd := exec.Command(Program(tb, "nft"), args...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(input), &out, &errors
	if err := h.Start(cmd).Wait(); err != nil {
		tb.Fatalf("lab: %s: nft: %v: %s", h.name, err, errors.String())
	}
	return out.String()
}
