//go:build linux

package doctor

import (
	"context"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/diagnose"
	"github.com/ovnd/ovnd/internal/lab"
)

// alone returns a host with an underlay and no other hosts.
func alone(t *testing.T) *lab.Host {
	t.Helper()
	l := lab.New(t)
	h, other := l.Host("h"), l.Host("other")
	l.Veth(1500,
		lab.End{Host: h, Name: "eth0", Addrs: []string{"192.0.2.1/24", "2001:db8::1/64"}},
		lab.End{Host: other, Name: "eth0", Addrs: []string{"192.0.2.2/24", "2001:db8::2/64"}})
	return h
}

// If everything is allowed, the report says so. The examination leaves no interface and
// no process behind.
func TestAllAllowed(t *testing.T) {
	h := alone(t)
	h.Sysctl("net.ipv4.ip_unprivileged_port_start", "80")
	h.Sysctl("net.ipv4.ping_group_range", "0 0")
	r := examineIn(t, h, Config{Mode: Require, StateDir: t.TempDir() + "/not/made/yet", Addr: netip.MustParseAddr("192.0.2.1")})
	for _, check := range []string{
		"kernel", "open files", "state directory", "tun", "ids", "namespaces", "port 53 inside", "tun inside", "sandboxes", "containers", "low ports",
		"socket buffers", "ping", "udp offload", "port 2377/tcp", "port 7946/tcp", "port 7946/udp", "port 4789/udp",
		"underlay", "other overlays", "address pool",
	} {
		f := findingOf(t, r, check)
		// The lab cannot give a user's machine a new kernel or higher limits.
		ofMachine := os.Getenv("OVND_CI") == "" && slices.Contains([]string{"kernel", "open files", "tun inside", "socket buffers"}, check)
		if f.Level == diagnose.Fail || f.Level == diagnose.Warn && !ofMachine {
			t.Errorf("%+v", f)
		}
	}
	if !r.OK {
		t.Errorf("%+v", r)
	}
	links, err := h.Netlink().LinkList()
	if err != nil {
		t.Fatal(err)
	}
	for _, l := range links {
		if name := l.Attrs().Name; !slices.Contains([]string{"lo", "eth0"}, name) {
			t.Errorf("%s was left behind", name)
		}
	}
}

// In a container with the default seccomp profile almost nothing works, but there is a
// report.
func TestNothingAllowed(t *testing.T) {
	h := alone(t)
	cfg := Config{Addr: netip.MustParseAddr("192.0.2.1")}
	r := examineIn(t, h, cfg, strictEnv+"=1")
	wantFinding(t, findingOf(t, r, "namespaces"), diagnose.Warn, "denied by a seccomp profile", "--security-opt seccomp=unconfined")
	wantFinding(t, findingOf(t, r, "sandboxes"), diagnose.Warn, "cannot be created", "ovnd up --tun never")
	if !r.OK {
		t.Errorf("a lack of sandboxes is a failure without being required: %+v", r)
	}
	cfg.Mode = Require
	if r := examineIn(t, h, cfg, strictEnv+"=1"); r.OK || findingOf(t, r, "sandboxes").Level != diagnose.Fail {
		t.Errorf("%+v", r)
	}
	cfg.Mode = Never
	r = examineIn(t, h, cfg, strictEnv+"=1")
	wantFinding(t, findingOf(t, r, "sandboxes"), diagnose.OK, "not checked", "")
	wantFinding(t, findingOf(t, r, "containers"), diagnose.Warn, "cannot run: ", "--security-opt seccomp=unconfined")
	if slices.ContainsFunc(r.Findings, func(f diagnose.Finding) bool { return f.Check == "namespaces" || f.Check == "tun" }) {
		t.Errorf("%+v", r)
	}
}

func TestKernelWithoutNAT(t *testing.T) {
	wantFinding(t, tree(t, Config{}, nil).dnsPort(trial{NAT: "not supported"}), diagnose.Warn, "port 53 only on specific addresses", "modprobe -a nf_tables")
}

// A machine that is too busy for the examination is not said to lack anything.
func TestTooBusy(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for _, mode := range []Mode{Require, Never} {
		r := diagnose.NewDoctorReport(newHost(Config{Mode: mode}).sandboxes(ctx))
		wantFinding(t, findingOf(t, r, "containers"), diagnose.Warn, "unknown: the machine is too busy", "again")
		if r.Failures > 0 {
			t.Errorf("mode %s: %+v", mode, r)
		}
	}
}

// Examine ends in time if nothing answers, and leaves no goroutines behind.
func TestSilence(t *testing.T) {
	h := alone(t)
	cfg := Config{Addr: netip.MustParseAddr("192.0.2.1")}
	for _, a := range []string{"192.0.2.77", "2001:db8::77", "198.51.100.1"} {
		cfg.Peers = append(cfg.Peers, Peer{Addr: netip.MustParseAddr(a)})
	}
	r := examineIn(t, h, cfg, hurryEnv+"=1")
	wantFinding(t, findingOf(t, r, "peer 192.0.2.77"), diagnose.Fail, "no answer at port 7946/tcp", "allow 192.0.2.1 in the firewalls")
	wantFinding(t, findingOf(t, r, "peer 198.51.100.1"), diagnose.Fail, "network is unreachable", "ip route get 198.51.100.1")
	wantFinding(t, findingOf(t, r, "path to 2001:db8::77"), diagnose.Warn, "unknown", "")
	wantFinding(t, findingOf(t, r, "path to 198.51.100.1"), diagnose.Fail, "no route", "ip route get 198.51.100.1")
}

// reachable waits until packets pass through new links.
func reachable(t *testing.T, from *lab.Host, addrs ...string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), enough)
	defer cancel()
	for _, a := range addrs {
		if err := from.Ping(ctx, netip.MustParseAddr(a), lab.Ping{}); err != nil {
			t.Fatal(err)
		}
	}
}

func TestPorts(t *testing.T) {
	h := alone(t)
	addr := netip.MustParseAddr("192.0.2.1")
	if err := h.Do(func() error {
		tcp, err := net.Listen("tcp", "192.0.2.1:2377")
		if err != nil {
			return err
		}
		t.Cleanup(func() { _ = tcp.Close() })
		udp, err := net.ListenPacket("udp", ":7946")
		if err != nil {
			return err
		}
		t.Cleanup(func() { _ = udp.Close() })
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	h.VXLAN(lab.VXLAN{Name: "flannel.1", VNI: 42, Local: addr})
	r := examineIn(t, h, Config{Addr: addr})
	self := "(pid " + strconv.Itoa(os.Getpid()) + ")"
	wantFinding(t, findingOf(t, r, "port 2377/tcp"), diagnose.Fail, self, "kill "+strconv.Itoa(os.Getpid()))
	wantFinding(t, findingOf(t, r, "port 7946/tcp"), diagnose.OK, "free", "")
	wantFinding(t, findingOf(t, r, "port 7946/udp"), diagnose.Fail, self, "listens on all addresses")
	wantFinding(t, findingOf(t, r, "port 4789/udp"), diagnose.Fail, "the kernel's VXLAN device flannel.1", "ip link del flannel.1, or give a new swarm another port")
	wantFinding(t, findingOf(t, r, "other overlays"), diagnose.OK, "flannel.1 (flannel, VXLAN, port 4789/udp)", "")
	r = examineIn(t, h, Config{Addr: addr, NodePID: os.Getpid(), DataPath: 4790, Gossip: 7947})
	wantFinding(t, findingOf(t, r, "port 2377/tcp"), diagnose.OK, "used by the running node", "")
	wantFinding(t, findingOf(t, r, "port 4790/udp"), diagnose.OK, "free", "")
	r = examineIn(t, h, Config{Addr: netip.MustParseAddr("192.0.2.9")})
	wantFinding(t, findingOf(t, r, "port 7946/udp"), diagnose.Fail, "not an address of this machine", "--advertise-addr")
	wantFinding(t, findingOf(t, r, "underlay"), diagnose.Fail, "not an address of this machine", "--advertise-addr")
}

// A peer that listens is distinguished from one that refuses connections.
func TestPeer(t *testing.T) {
	l := lab.New(t)
	a, b := l.Host("a"), l.Host("b")
	l.Veth(1400,
		lab.End{Host: a, Name: "eth0", Addrs: []string{"192.0.2.1/24"}},
		lab.End{Host: b, Name: "eth0", Addrs: []string{"192.0.2.2/24"}})
	a.Sysctl("net.ipv4.ping_group_range", "0 0")
	reachable(t, a, "192.0.2.2")
	cfg := Config{Addr: netip.MustParseAddr("192.0.2.1"), Peers: []Peer{{Addr: netip.MustParseAddr("192.0.2.2")}}}
	r := examineIn(t, a, cfg)
	wantFinding(t, findingOf(t, r, "peer 192.0.2.2"), diagnose.OK, "no node is running there yet", "")
	wantFinding(t, findingOf(t, r, "path to 192.0.2.2"), diagnose.Warn, "MTU 1400 (by echo)", "com.docker.network.driver.mtu=1350 ")
	wantFinding(t, findingOf(t, r, "underlay"), diagnose.Warn, "MTU 1400", "com.docker.network.driver.mtu=1350 ")
	if err := b.Do(func() error {
		ln, err := net.Listen("tcp", "192.0.2.2:7946")
		if err == nil {
			t.Cleanup(func() { _ = ln.Close() })
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	cfg.Peers[0].Name, cfg.Peers[0].Node = "n2", true
	wantFinding(t, findingOf(t, examineIn(t, a, cfg), "peer n2 192.0.2.2"), diagnose.OK, "a node answers", "")
	cfg.Gossip = 7947
	wantFinding(t, findingOf(t, examineIn(t, a, cfg), "peer n2 192.0.2.2"), diagnose.Warn, "no node listens on port 7947/tcp", "ovnd status")
}

// The report is about a real container: it knows faults that no trial of single steps has.
func TestRealContainer(t *testing.T) {
	for found, call := range map[string]uint32{"pivot_root": unix.SYS_PIVOT_ROOT, "seccomp filter": unix.SYS_SECCOMP, "cannot change a file's owner": unix.SYS_FCHOWNAT} {
		t.Run(found, func(t *testing.T) {
			lab.FailCall(t, call, 0, unix.EIO)
			wantFinding(t, findingOf(t, diagnose.NewDoctorReport(newHost(Config{}).sandboxes(t.Context())), "containers"), diagnose.Warn, found, "")
		})
	}
}
