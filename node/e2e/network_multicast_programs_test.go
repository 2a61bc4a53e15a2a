package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestMulticastPrograms runs programs that find each other by multicast on two nodes. None names an interface.
func TestMulticastPrograms(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	m, w := managerAndWorker(t)
	m.must("network", "create", "--attachable", "--opt", "ovnd.multicast=true", "lan")
	run := subtests(t, m, w)
	onLAN := []string{"--network", "lan"}
	run("Cyclone DDS", func(t *testing.T) {
		ddsperf := lab.Program(t, "ddsperf")
		defer w.sandbox(onLAN, ddsperf, "pong").terminate()
		ping := m.sandbox(onLAN, ddsperf, "ping", "20Hz")
		defer ping.terminate()
		ping.waitOutput(" size 12 mean ")
	})
	run("iperf 2", func(t *testing.T) {
		iperf := lab.Program(t, "iperf")
		server := w.sandbox(onLAN, iperf, "--server", "--udp", "--bind", "239.192.0.9", "--interval", "0.5")
		defer server.terminate()
		defer m.sandbox(onLAN, iperf, "--client", "239.192.0.9", "--udp", "--bandwidth", "1M", "--time", "600").terminate()
		server.waitOutput(" (0%)") // of the datagrams of an interval are lost
	})
	run("Avahi", func(t *testing.T) {
		first := w.avahi(onLAN)
		defer first.terminate()
		first.waitOutput("Host name is printer.local")
		// The second one probes for the name, and the first one defends it (RFC 6762, section 8.1).
		second := m.avahi(onLAN)
		defer second.terminate()
		second.waitOutput("Host name is printer-2.local")
	})
}

// avahi starts an mDNS responder with the host name printer. It needs a /run that it may write.
func (n *node) avahi(runArgs []string) *sandbox {
	n.t.Helper()
	config := filepath.Join(n.home(), "avahi.conf")
	if err := os.WriteFile(config, []byte("[server]\nhost-name=printer\nuse-ipv6=no\nenable-dbus=no\n"), 0o644); err != nil {
		n.t.Fatal(err)
	}
	// It gives its directory to the user avahi, unless that is root.
	const script = `mount -t tmpfs none /run && echo avahi:x:0:0::/: >/run/passwd && echo avahi:x:0: >/run/group &&
mount --bind /run/passwd /etc/passwd && mount --bind /run/group /etc/group && exec %s --no-drop-root --no-chroot --no-rlimits --file %s`
	return n.sandbox(runArgs, lab.Program(n.t, "unshare"), "--map-root-user", "--mount", "sh", "-c", fmt.Sprintf(script, lab.Program(n.t, "avahi-daemon"), config))
}

// terminate ends the sandbox's command, and waits for that.
func (s *sandbox) terminate() {
	s.process.Signal(syscall.SIGTERM)
	<-s.process.Done()
}
