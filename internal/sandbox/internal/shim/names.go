package shim

import (
	"fmt"
	"os"
	"strings"

	"github.com/ovnd/ovnd/internal/model"
)

// A sandbox finds names in its /etc/hosts and through the node's resolver. Programs use
// the C library, which may ask other sources first: modules in /etc/nsswitch.conf
// (systemd-resolved, Avahi, winbind …) and nscd. These know the names of the machine
// but not those of services.

// nameCaches are the directories of nscd's socket (_PATH_NSCDSOCKET in nscd/nscd-client.h).
var nameCaches = []string{"/run/nscd", "/var/run/nscd"}

// namesByDNS returns an nsswitch.conf(5) in which host names are looked up in
// /etc/hosts and by DNS.
func namesByDNS(nsswitch []byte) []byte {
	var b strings.Builder
	for line := range strings.Lines(string(nsswitch)) {
		if db, _, _ := strings.Cut(line, ":"); strings.TrimSpace(db) != "hosts" {
			b.WriteString(line)
		}
	}
	return []byte(strings.TrimRight(b.String(), "\n") + "\nhosts: files dns\n")
}

// hideNameCache prevents the C library from using the machine's nscd.
func hideNameCache(s *model.Spec) error {
	if s.ResolvConf == nil {
		return nil
	}
	for _, dir := range nameCaches {
		// The second path is the same as the first if /var/run is a link.
		if _, err := os.Stat(dir + "/socket"); err != nil {
			continue
		}
		if err := mount("tmpfs", dir, "tmpfs", noExec, "mode=0555,size=4k"); err != nil {
			return err
		}
	}
	return nil
}

const localNames = "127.0.0.1\tlocalhost\n" +
	"::1\tlocalhost ip6-localhost ip6-loopback\n" +
	"fe00::\tip6-localnet\n" +
	"ff00::\tip6-mcastprefix\n" +
	"ff02::1\tip6-allnodes\n" +
	"ff02::2\tip6-allrouters\n"

// hostsFile returns the sandbox's /etc/hosts. On the machine's network it has the
// machine's names, as in Docker. Call it while the machine's file is still visible.
func hostsFile(s *model.Spec) []byte {
	var b strings.Builder
	if machine, err := os.ReadFile("/etc/hosts"); s.HostNetwork && err == nil {
		b.WriteString(strings.TrimSuffix(string(machine), "\n") + "\n")
	} else {
		b.WriteString(localNames)
	}
	for _, h := range s.HostEntries() {
		fmt.Fprintf(&b, "%s\t%s\n", h.Addr, strings.Join(h.Names, " "))
	}
	return []byte(b.String())
}
