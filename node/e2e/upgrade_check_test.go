package e2e

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestSecondAddress gives the interface that a node's options name a floating address, as keepalived does. The node
// keeps its own address at each kind of start.
func TestSecondAddress(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	t.Run("copy", func(t *testing.T) { secondAddress(t, earlierProgram(t, "copy")) })
	t.Run("release", func(t *testing.T) {
		tier.Full(t)
		secondAddress(t, newestRelease(t))
	})
}

func secondAddress(t *testing.T, earlier string) {
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	n := newNode(t, hosts[0], "n1", "ens3")
	options := []string{"--listen-addr", "ens3:2400", "--data-path-addr", "ens3", "--dns", "ens3"}
	n.upInBackground(earlier, options...)
	n.serve("idle", "host", "sleep", "9999")
	before, tasks := n.status().Addresses, taskPIDs(n)
	if before.Advertise.String() != addrs[0] {
		t.Fatalf("the node has the addresses %+v", before)
	}
	wantSame := func(step string, keepsTasks bool) {
		t.Helper()
		now := n.status().Addresses
		if now.Advertise != before.Advertise || now.Control != before.Control || now.DataPath != before.DataPath {
			t.Errorf("after %s the node has %+v, want %+v", step, now, before)
		}
		if keepsTasks {
			eventually.NoError(t, "the task goes on after "+step, func() error {
				if now := taskPIDs(n); now != tasks {
					return fmt.Errorf("the tasks are %q, want %q", now, tasks)
				}
				return nil
			})
		}
	}
	hosts[0].Addr("ens3", "192.0.2.5/24")
	n.upgrade()
	wantSame("an upgrade", true)
	n.replaceBy(earlier)
	wantSame("the way back", true)

	_ = syscall.Kill(n.status().PID, syscall.SIGKILL)
	eventually.NoError(t, "the node starts after its crash", func() error {
		if _, err := n.tryStatus(); err == nil {
			return errors.New("the killed node answers")
		}
		_, err := n.tryByOwner(ovndPath, append([]string{"up", "--advertise-addr", "ens3"}, options...)...)
		return err
	})
	wantSame("a crash", true)
	n.byOwner(ovndPath, "down")
	n.upInBackground(ovndPath, options...)
	wantSame("down and up", false)
	if remembered, err := os.ReadFile(filepath.Join(n.stateDir, "options.json")); !strings.Contains(string(remembered), `"ens3"`) {
		t.Errorf("the node has not remembered --dns as an interface: %s, %v", remembered, err)
	}
}

// A startFault keeps a node from starting, although the running one goes on.
type startFault struct {
	name, want string
	add        func(n *node) (remove func())
}

// withFile is a startFault's add for a file in the home directory.
func withFile(name, text string) func(*node) func() {
	return func(n *node) func() {
		n.t.Helper()
		path := filepath.Join(n.home(), name)
		old, wasMissing := os.ReadFile(path)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
			n.t.Fatal(err)
		}
		return func() {
			if _ = os.WriteFile(path, old, 0o600); wasMissing != nil {
				_ = os.Remove(path)
			}
		}
	}
}

// withMode is a startFault's add for the mode of a file in the home directory.
func withMode(name string, mode os.FileMode) func(*node) func() {
	return func(n *node) func() {
		n.t.Helper()
		path := filepath.Join(n.home(), name)
		info, err := os.Stat(path)
		if err != nil || os.Chmod(path, mode) != nil {
			n.t.Fatalf("cannot change the mode of %s: %v", path, err)
		}
		return func() { _ = os.Chmod(path, info.Mode()) }
	}
}

func withOption(line string) func(*node) func() { return withFile(".config/ovnd/config.toml", line) }

// withListener is withOption, while another program has the port 7000.
func withListener(line string) func(*node) func() {
	return func(n *node) func() {
		var ln net.Listener
		if err := n.host.Do(func() (err error) { ln, err = net.Listen("tcp", ":7000"); return err }); err != nil {
			n.t.Fatal(err)
		}
		remove := withOption(line)(n)
		return func() { ln.Close(); remove() }
	}
}

var startFaults = []startFault{
	{"unknown option", `config.toml:1: there is no option "sael"`, withOption(`sael = "all"`)},
	{"taken port", "address already in use", withListener(`probes = "7000"`)},
	{"damaged key", "swarm-node.key", withFile("s/swarm/certificates/swarm-node.key", "")},
	{"wrong value", "config.toml:1: images", withOption(`images = "last"`)},
	{"wrong resource", "node-generic-resource", withOption(`node-generic-resource = "gpu"`)},
	{"missing interface", `no interface "gone0"`, withOption(`data-path-addr = "gone0"`)},
	{"foreign address", "does not have the address 192.0.2.99", withOption(`listen-addr = "192.0.2.99"`)},
	{"foreign address for DNS", "cannot assign requested address", withOption(`dns = "192.0.2.99"`)},
	{"taken swarm port", "the swarm port", withListener(`listen-addr = "127.0.0.2:7000"`)},
	{"lost directory of a socket", "no such file", withOption(`proxy = "/gone/proxy.sock"`)},
	{"lost image directory", "image-dir", withOption(`image-dir = "/dev/null/images"`)},
	{"damaged options", "options.json", withFile("s/options.json", "{")},
	{"damaged addresses", "ovnd-node.json", withFile("s/swarm/ovnd-node.json", "{")},
	{"names of a later format", "references.json", withFile("s/images/references.json", "[2]")},
	{"closed networks", "localnetworks.json", withMode("s/localnetworks.json", 0)},
	{"closed database", "tasks.db", withMode("s/swarm/worker/tasks.db", 0o400)},
	{"closed log", "ovnd.log", withMode("s/ovnd.log", 0o400)},
	{"closed directory", "cannot be written", withMode("s/run", 0o500)},
}

// mustStay runs an upgrade that has to be refused, and must not disturb the node.
func (n *node) mustStay(want string) {
	n.t.Helper()
	pid := n.status().PID
	out, err := n.tryByOwner(ovndPath, "upgrade")
	if err == nil || !strings.Contains(out, "the node was left running") || !strings.Contains(out, want) {
		n.t.Errorf("upgrade returns %v, want a refusal with %q:\n%s", err, want, out)
	}
	if now := n.status().PID; now != pid {
		n.t.Fatalf("process %d has replaced %d", now, pid)
	}
}

// TestUpgradeChecksFirst tries an upgrade with each of startFaults, and then without.
func TestUpgradeChecksFirst(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	needsOrdinaryUser(t, "root ignores the modes of files")
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0])
	n.env = []string{"XDG_CONFIG_HOME="}
	n.upInBackground(ovndPath, "--metrics", "9323")
	for i, o := range startFaults {
		t.Run(o.name, func(t *testing.T) {
			if i >= 3 {
				tier.Full(t)
			}
			n := n.of(t)
			defer o.add(n)()
			n.mustStay(o.want)
		})
	}
	// Neither the node's own ports nor the damage that a start repairs are obstacles.
	withFile("s/images/references.json", "{")(n)
	withFile("s/swarm/state.json", "{")(n)
	n.upgrade()
}

// TestStartFaultsAreReal shows that the check refuses no upgrade that would work.
func TestStartFaultsAreReal(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	needsOrdinaryUser(t, "root ignores the modes of files")
	for _, o := range startFaults {
		t.Run(o.name, func(t *testing.T) {
			hosts, addrs := oneMachine(t)
			n := newNode(t, hosts[0], "n1", addrs[0])
			n.env = []string{"XDG_CONFIG_HOME="}
			n.upInBackground(ovndPath)
			defer o.add(n)()
			if out, err := n.tryByOwner(ovndPath, "upgrade", "--no-check"); err == nil || !strings.Contains(out, "does not start either") {
				t.Errorf("upgrade returns %v:\n%s", err, out)
			}
		})
	}
}

// TestUpgradeOnChangedMachine: a node starts on a full disk, but not on a read-only one, nor without the namespaces
// that it requires.
func TestUpgradeOnChangedMachine(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	n := testUser(t)
	n.wantResult(n.onMachine(`mkdir disk images; busybox mount -t tmpfs -o size=64m tmpfs disk; busybox mount -t tmpfs tmpfs images
		export OVND_STATE_DIR=~/disk/s; pid() { ovnd status --format '{{.PID}}'; }
		ovnd up --advertise-addr 127.0.0.2 --image-dir ~/images --tun require; first=$(pid)
		busybox mount -o remount,ro images; ovnd upgrade && exit 1; busybox mount -o remount,rw images
		(unshare -m sh -ec 'busybox mount -o bind disk disk; busybox mount -o remount,bind,ro disk; exec "$0" upgrade' "$0") && exit 1
		limit=/proc/sys/user/max_user_namespaces; echo 0 >$limit; ovnd upgrade && exit 1; echo 1000 >$limit
		test $first = $(pid)
		cat /dev/zero >disk/filler || ovnd upgrade; test $first != $(pid)`),
		0, "chmod .*read-only", "allows no sandboxes", "the disk of .* is read-only", "Its tasks go on")
}

// TestUpgradeChecksUnit: systemd starts the node's command line again, and not the program that runs `upgrade`.
func TestUpgradeChecksUnit(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0])
	program, token := filepath.Join(n.home(), "program"), filepath.Join(n.home(), "token")
	install := func(script string) { n.byOwner(lab.Program(t, "sh"), "-ec", "rm -f program; "+script) }
	install("ln -s " + ovndPath + " program")
	withFile("token", newNode(t, hosts[1], "m", addrs[1]).up().token("worker"))(n)
	n.env = []string{"NOTIFY_SOCKET=" + serviceManager(t, n)}
	start := func() {
		n.process = n.host.Start(n.ownerCommand(program, "up", "--foreground", "--advertise-addr", n.addr, "--join-token-file", token, addrs[1]))
		n.waitReady()
	}
	start()
	for script, want := range map[string]string{
		"echo >program":                      "permission denied",
		"echo text >program; chmod +x prog*": "exec format error",
		"ln -s /bin/true program":            "is not the program ovnd",
	} {
		install(script)
		n.mustStay(want)
	}
	for _, next := range []string{ovndPath, newestRelease(t)} {
		install("ln -s " + next + " program; mv token gone")
		n.mustStay(token)
		install("ln -s " + next + " program; mv gone token")
		upgrade := n.host.Start(n.ownerCommand(ovndPath, "upgrade"))
		select {
		case <-n.process.Done():
			start() // as systemd does
		case <-upgrade.Done():
		}
		if err := upgrade.Wait(); err != nil {
			t.Errorf("the upgrade to %s: %v", next, err)
		}
	}
}

// TestUpgradeChecksGuest: a guest starts with its current invitation, unless that has ended.
func TestUpgradeChecksGuest(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	m.must("network", "create", "--attachable", "net")
	g := newNode(t, hosts[1], "guest", "")
	invite := func(name string) {
		withFile("token", m.must("invite", "create", "-q", name, "--network", "net"))(g)
	}
	awaitGuest := func(invitation, state string) {
		eventually.NoError(t, "the guest has its invitation", func() error {
			if s := g.status(); s.Guest.Invitation != invitation || s.State != state {
				return fmt.Errorf("it is %s with %s", s.State, s.Guest.Invitation)
			}
			return nil
		})
	}
	invite("first")
	g.byOwner(ovndPath, "up", "--join-token-file", filepath.Join(g.home(), "token"))
	t.Cleanup(g.killByPID)
	state := g.status().State
	invite("second")
	awaitGuest("second", state)
	m.must("invite", "rm", "first")
	g.upgrade()
	awaitGuest("second", state)

	m.must("invite", "rm", "second")
	awaitGuest("second", "error")
	g.mustStay("To use a new invitation")
}

// TestMoveChecksFirst: a node restarts itself for a new address, but only once it can start.
func TestMoveChecksFirst(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, _ := threeMachines(t, "192.0.2.%d", 24)
	n := newNode(t, hosts[0], "n1", "ens3")
	n.env = []string{"XDG_CONFIG_HOME="}
	n.up()
	remove := withOption(`sael = "all"`)(n)
	hosts[0].Flush("ens3")
	hosts[0].Addr("ens3", "192.0.2.77/24")
	n.waitLog("cannot restart the node")
	n.status()
	remove()
	n.waitPrints("192.0.2.77", "status", "--format", "{{.Addresses.Advertise}}")
}
