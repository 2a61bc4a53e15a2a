package e2e

import (
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestBootInAnyOrder boots a manager before its address is there. Its worker is connected soon after that has come.
func TestBootInAnyOrder(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	ipv6 := func(h *lab.Host) {
		h.Addr("ens3", "2001:db8::11/64")
		h.Route("::/0", "ens3", netip.MustParseAddr("2001:db8::1"))
	}
	wifi := func(h *lab.Host) {
		h.Bridge("wlan0")
		h.Addr("wlan0", "198.51.100.11/24")
		h.Route("0.0.0.0/0", "wlan0", netip.MustParseAddr("198.51.100.1"))
		ipv6(h)
	}
	onlyBridge := func(h *lab.Host) {
		h.Bridge("docker0")
		h.Addr("docker0", "198.51.100.11/24")
	}
	noCard := func(h *lab.Host) { renameInterface(h, "ens3", "unnamed") }
	const byInterface, byAddress, dataPath = "--advertise-addr ens3", "--advertise-addr 192.0.2.11", "--advertise-addr ens3 --data-path-addr ens3"
	for name, c := range map[string]struct {
		first, later string // options of up
		early        func(*lab.Host)
		warning      string
	}{
		"IPv6 first":           {"", "", ipv6, types.WarnNoAddress},
		"bridge first":         {"", "", onlyBridge, types.WarnNoAddress},
		"Wi-Fi first":          {"", "", wifi, ""},
		"chosen address":       {byAddress, byAddress, wifi, types.WarnNoAddress},
		"remembered interface": {byInterface, "", wifi, types.WarnNoAddress},
		"interface with IPv6":  {byInterface, byInterface, ipv6, types.WarnNoAddress},
		"missing interface":    {dataPath, dataPath, noCard, types.WarnNoNetwork},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
			m := newNode(t, hosts[0], "n1", addrs[0])
			boot := func(options string) {
				m.start(strings.Fields("up --foreground " + options)...)
				m.waitReady()
			}
			m.host.Route("0.0.0.0/0", "ens3", netip.MustParseAddr("192.0.2.1"))
			boot(c.first)
			w := newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs()...)
			m.must("network", "create", "--attachable", "net")
			m.kill()
			m.host.Flush("ens3")
			c.early(m.host)
			boot(c.later)
			if c.warning != "" {
				m.waitWarning(c.warning)
			} else {
				m.waitPrints("198.51.100.11:2377", "node", "inspect", "-f", "{{.ManagerStatus.Addr}}", "self")
			}
			renameInterface(m.host, "unnamed", "ens3")
			m.host.Addr("ens3", "192.0.2.11/24")
			w.waitSucceeds("run", "--network", "net", "--", "true")
			m.waitPrints("192.0.2.11:2377", "node", "inspect", "-f", "{{.ManagerStatus.Addr}}", "self")
			m.waitHealthy()
		})
	}
}

// An upgrade of the system may rename the chosen interface. The node keeps the address.
func TestRenamedInterface(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	n := newNode(t, hosts[0], "n1", addrs[0])
	n.start("up", "--foreground", "--advertise-addr", "ens3")
	n.waitReady()
	n.down()
	renameInterface(n.host, "ens3", "enp1s0")
	n.start("up", "--foreground")
	n.waitReady()
	newNode(t, hosts[1], "n2", addrs[1]).up(n.joinArgs()...)
	if warnings := n.must("status", "--format", "{{.Warnings}}"); strings.Contains(warnings, types.WarnNoAddress) {
		t.Error(warnings)
	}
}

func renameInterface(h *lab.Host, from, to string) {
	if link, err := h.Netlink().LinkByName(from); err == nil {
		h.Down(from)
		_ = h.Netlink().LinkSetName(link, to) // Up fails without it
		h.Up(to)
	}
}

// A node that is a swarm by itself does its job without its address.
func TestOnlyNodeWithoutAddress(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	n := newNode(t, hosts[0], "n1", addrs[0]).up()
	n.down()
	n.host.Flush("ens3")
	n.host.Addr("ens3", "198.51.100.11/24")
	n.up().waitWarning(types.WarnNoAddress)
	n.must("status", "--wait")
	n.must("network", "create", "--attachable", "net")
	n.must("run", "--network", "net", "--", "true")
}

// TestClockCorrectedAfterBoot: a worker, and then a manager, boot with clocks that are ahead. Nothing needs a restart.
func TestClockCorrectedAfterBoot(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	needsClock(t)
	m, w := managerAndWorker(t)
	m.must("network", "create", "--attachable", "--opt", "encrypted", "sealed")
	m.serve("web", "--network", "sealed", "--constraint", "node.role==manager", "ovnd/whoami")
	w.down()
	setClock(300, w)
	w.up().waitWarning(types.WarnCertificate)
	jumpClock(0, w)
	w.waitWeb()

	guest := newNode(t, m.host, "guest", "")
	guest.start("up", "--foreground", "--join", m.must("invite", "create", "-q", "--network", "sealed", "--uses", "1", "team"))
	guest.waitReady()
	m.down()
	setClock(300, m)
	m.up()
	guest.waitWarning(types.WarnAccessEnded)
	jumpClock(0, m)
	guest.waitWeb()
	w.waitWeb()
}

// A guest whose state file is damaged comes back as itself, without a token.
func TestGuestWithDamagedState(t *testing.T) {
	t.Parallel()
	m := singleNode(t)
	m.must("network", "create", "net")
	guest := newNode(t, m.host, "guest", "")
	t.Cleanup(func() { guest.run("down") })
	guest.must("up", "--join", m.must("invite", "create", "-q", "--network", "net", "--uses", "1", "team"))
	guest.must("down")
	guest.writeFile("s/guest/guest.json", "", 0o600)
	guest.must("up")
	guest.waitHealthy()
	guest.must("down")
	guest.writeFile("s/guest/guest.json", "", 0o600)
	guest.writeFile("s/guest/join.json", "", 0o600)
	for _, command := range []string{"up", "doctor"} {
		guest.wantResult(guest.run(command), 1, "guest.json: .*join again")
	}
}

// A worker whose disk is read-only says so. Tasks with a network go elsewhere, and others say why they wait.
func TestReadOnlyWorker(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	m, w := managerAndWorker(t)
	m.must("network", "create", "net")
	err := errors.Join(unix.Mount(w.stateDir, w.stateDir, "", unix.MS_BIND, ""), unix.Mount("", w.stateDir, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY|unix.MS_NOSUID|unix.MS_NODEV, ""))
	repair := func() { _ = unix.Unmount(w.stateDir, unix.MNT_DETACH) }
	if t.Cleanup(repair); err != nil {
		t.Fatal(err)
	}
	w.waitWarning(types.WarnDiskFailed)
	m.waitMentions("is read-only", "node", "inspect", "n2")
	m.serve("moved", "--network", "net", "--replicas", "2", "ovnd/whoami")
	for name, network := range map[string]string{"pending": "--network=net", "assigned": "--quiet"} {
		m.must("service", "create", "-d", "--name", name, network, "--constraint", "node.hostname==n2", "ovnd/whoami")
		m.waitMentions("is read-only", "service", "ps", "--no-trunc", name)
	}
	repair()
	m.waitPrints("1/1\n2/2\n1/1", "service", "ls", "--format", "{{.Replicas}}")
}

// A manager with a full disk leaves new tasks to its worker, and tells its own commands why they get no address.
func TestFullManagerTakesNoTasks(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0])
	m.useSmallDisk()
	m.up().must("network", "create", "--attachable", "net")
	newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs()...)
	free := m.fillDisk()
	m.waitMentions("is full", "node", "inspect", "n1")
	m.serve("web", "--network", "net", "--replicas", "2", "ovnd/whoami")
	m.wantResult(m.run("nc", "--network", "net", "web", "80"), 1, "disk of .* is full")
	free()
	m.waitSucceeds("run", "--network", "net", "--", "true")
}

// On a disk that takes a second for each sync, a first start takes longer than its usual limit.
func TestFirstStartOnSlowDisk(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	n := newNode(t, lab.New(t).Host("machine"), "u", "127.0.0.2")
	n.exe = lab.Program(t, "strace")
	n.start("-f", "--seccomp-bpf", "-o", "/dev/null", "-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:delay_exit=1s",
		ovndPath, "up", "--foreground", "--advertise-addr", n.addr)
	n.exe = ovndPath
	n.waitLog("the disk is slow")
	n.waitLog("node is ready")
	n.down()
}

// A locked manager that has lost its certificates keeps its swarm. A node that has lost its ID keeps its images.
func TestLockedManagerWithLostFiles(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := newNode(t, lab.New(t).Host("machine"), "u", "127.0.0.2")
	n.up("--image-dir", n.home()+"/disk").must("network", "create", "kept")
	n.must("swarm", "update", "--autolock")
	key := n.must("swarm", "unlock-key", "-q")
	n.down()
	for _, file := range []string{"id", "swarm/certificates/swarm-node.crt", "swarm/certificates/swarm-root-ca.crt"} {
		if err := os.Remove(filepath.Join(n.stateDir, file)); err != nil {
			t.Fatal(err)
		}
	}
	n.wantResult(n.up().runWith(strings.NewReader(key), "swarm", "unlock"), 0)
	n.waitSucceeds("network", "inspect", "kept")
	if dirs, err := os.ReadDir(n.home() + "/disk"); len(dirs) != 1 {
		t.Errorf("the images are in %v: %v", dirs, err)
	}
}
