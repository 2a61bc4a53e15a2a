package cluster

import (
	"crypto/tls"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"
	"google.golang.org/grpc/connectivity"

	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A manager restarts with another address. All parts use the new address, and the swarm
// is unchanged.
func TestManagerMoves(t *testing.T) {
	t.Parallel()
	port := testPort(t)
	m := startChild(t, testConfig(t, "127.0.0.2", port)).ready()
	m.must(request{Op: "create", Create: network.CreateRequest{Name: "net", Attachable: true}}, nil)
	m.stop()

	for _, ip := range []string{"127.0.0.4", "127.0.0.5"} {
		cfg := m.cfg
		cfg.ListenAddr, cfg.AdvertiseAddr = netip.AddrPort{}, netip.AddrPortFrom(netip.MustParseAddr(ip), 0)
		m = startChild(t, cfg).ready()
		want := netip.AddrPortFrom(netip.MustParseAddr(ip), port).String()
		var info swarm.Info
		eventually.True(t, "the managers know the address "+want, func() bool {
			m.must(request{Op: "info"}, &info)
			return len(info.RemoteManagers) == 1 && info.RemoteManagers[0].Addr == want
		})
		if info.NodeAddr != ip {
			t.Errorf("the node is at %s", info.NodeAddr)
		}
		var n network.Inspect
		m.must(request{Op: "network", Target: "net"}, &n)
		cfg = m.join("127.0.0.3", swarm.NodeRoleWorker)
		cfg.JoinAddr = want
		w := startChild(t, cfg).ready()
		w.must(request{Op: "attach", Container: "c" + ip, Target: "net"}, nil)
		w.stop()
		m.stop()
	}
}

// A manager that has moved corrects its address once. Another correction at each start would keep raft
// from electing it at once.
func TestMoveIsRecordedOnce(t *testing.T) {
	t.Parallel()
	m := startChild(t, testConfig(t, "127.0.0.2", testPort(t))).ready()
	m.stop()
	cfg := m.cfg
	cfg.ListenAddr, cfg.AdvertiseAddr = netip.AddrPort{}, netip.MustParseAddrPort("127.0.0.4:0")
	m = startChild(t, cfg).ready()
	eventually.True(t, "a snapshot has the new address", func() bool {
		files, _ := filepath.Glob(filepath.Join(cfg.StateDir, "raft", "snap*", "*.snap"))
		return len(files) > 0
	})
	m.stop()

	m = startChild(t, cfg).ready()
	var info swarm.Info
	eventually.True(t, "the node knows a manager", func() bool {
		m.must(request{Op: "info"}, &info)
		return len(info.RemoteManagers) > 0
	})
	if len(info.RemoteManagers) != 1 || addrPort(info.RemoteManagers[0].Addr).Addr() != cfg.AdvertiseAddr.Addr() {
		t.Errorf("after the next start the managers are %+v", info.RemoteManagers)
	}
}

// One of three managers restarts with another address. The others learn it.
func TestOneOfManagersMoves(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	port := testPort(t)
	m1 := startChild(t, testConfig(t, "127.0.0.2", port)).ready()
	m2 := startChild(t, m1.join("127.0.0.3", swarm.NodeRoleManager)).ready()
	m3 := startChild(t, m1.join("127.0.0.4", swarm.NodeRoleManager)).ready()
	m1.stop() // the leader
	cfg := m1.cfg
	cfg.ListenAddr, cfg.AdvertiseAddr = netip.AddrPort{}, netip.MustParseAddrPort("127.0.0.5:0")
	startChild(t, cfg).ready()
	want := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.5"), port).String()
	for _, m := range []*child{m2, m3} {
		eventually.True(t, "the other managers know the address "+want, func() bool {
			var nodes []swarm.Node
			if m.call(request{Op: "nodes"}, &nodes) != "" {
				return false
			}
			for _, n := range nodes {
				if n.ManagerStatus != nil && n.ManagerStatus.Addr == want {
					return n.ManagerStatus.Reachability == swarm.ReachabilityReachable
				}
			}
			return false
		})
	}
}

// Addresses that were equal to the advertised one change with it, others do not. If
// this machine does not have an address, the error names its flag.
func TestFollow(t *testing.T) {
	at := netip.MustParseAddrPort
	none := netip.AddrPort{}
	for _, tt := range []struct {
		what                       string
		listen, advertise          netip.AddrPort // from the last run
		givenListen, givenAdverise netip.AddrPort
		wantListen, wantAdvertise  string
		err                        string
	}{
		{"nothing changed", at("127.0.0.2:1"), at("127.0.0.2:1"), none, none, "127.0.0.2:1", "127.0.0.2:1", ""},
		{"another one is given", at("127.0.0.2:1"), at("127.0.0.2:1"), none, at("127.0.0.3:0"), "127.0.0.3:1", "127.0.0.3:1", ""},
		{"with a port", at("127.0.0.2:1"), at("127.0.0.2:1"), none, at("127.0.0.3:2"), "127.0.0.3:2", "127.0.0.3:2", ""},
		{"two ports", at("127.0.0.2:1"), at("127.0.0.2:9"), none, at("127.0.0.3:0"), "127.0.0.3:1", "127.0.0.3:9", ""},
		{"listens everywhere", at("0.0.0.0:1"), at("198.51.100.1:1"), none, none, "0.0.0.0:1", "198.51.100.1:1", ""},
		{"behind a NAT", at("127.0.0.2:1"), at("198.51.100.1:1"), none, none, "127.0.0.2:1", "198.51.100.1:1", ""},
		{"both are given", at("127.0.0.2:1"), at("127.0.0.2:1"), at("127.0.0.4:4"), at("127.0.0.3:3"), "127.0.0.4:4", "127.0.0.3:3", ""},
		{"gone, with a NAT", at("198.51.100.2:1"), at("198.51.100.1:1"), none, none, "", "", "--listen-addr"},
		{"one that is not here", at("127.0.0.2:1"), at("127.0.0.2:1"), none, at("198.51.100.1:0"), "", "", "--advertise-addr"},
	} {
		t.Run(tt.what, func(t *testing.T) {
			sc := startConfig{ListenAddr: tt.listen, AdvertiseAddr: tt.advertise, DataPathAddr: tt.advertise.Addr()}
			if !netmon.IsLocal(sc.DataPathAddr) {
				sc.DataPathAddr = netip.MustParseAddr("127.0.0.1")
			}
			err := sc.follow(&Config{ListenAddr: tt.givenListen, AdvertiseAddr: tt.givenAdverise}, "")
			switch {
			case tt.err != "":
				if err == nil || !strings.Contains(err.Error(), tt.err) {
					t.Errorf("%v", err)
				}
			case err != nil:
				t.Error(err)
			case sc.ListenAddr.String() != tt.wantListen || sc.AdvertiseAddr.String() != tt.wantAdvertise:
				t.Errorf("listens on %s, advertises %s", sc.ListenAddr, sc.AdvertiseAddr)
			}
		})
	}
	// The address no longer exists, but the user had chosen it: the node waits for it.
	fixed := startConfig{ListenAddr: at("198.51.100.1:7"), AdvertiseAddr: at("198.51.100.1:7"), Fixed: true}
	if err := fixed.follow(&Config{}, "127.0.0.9:1"); err == nil || !strings.Contains(err.Error(), "198.51.100.1, which was chosen") {
		t.Errorf("a chosen address that is gone: %v", err)
	}
	// A router has the address, and forwards its ports.
	forwarded := startConfig{ListenAddr: at("0.0.0.0:7"), AdvertiseAddr: at("198.51.100.1:7"), DataPathAddr: netip.MustParseAddr("198.51.100.1"), Fixed: true}
	if err := forwarded.follow(&Config{}, ""); err != nil {
		t.Errorf("behind a router: %v", err)
	}
	// The address no longer exists: another one is chosen, also for the data path.
	sc := startConfig{ListenAddr: at("198.51.100.1:7"), AdvertiseAddr: at("198.51.100.1:7"), DataPathAddr: netip.MustParseAddr("198.51.100.1")}
	if err := sc.follow(&Config{}, "127.0.0.9:1"); err != nil {
		t.Fatal(err)
	}
	if want := at("127.0.0.1:7"); sc.AdvertiseAddr != want || sc.ListenAddr != want || sc.DataPathAddr != want.Addr() || sc.former != at("198.51.100.1:7") {
		t.Errorf("%+v", sc)
	}
}

func TestOtherPeer(t *testing.T) {
	d := &stateDir{path: t.TempDir()}
	self := netip.MustParseAddrPort("192.0.2.1:2377")
	if got := d.otherPeer(self); got != "" {
		t.Errorf("without a file: %q", got)
	}
	if err := os.WriteFile(filepath.Join(d.path, peersFile), []byte(`[{"NodeID":"a","Addr":"192.0.2.1:2377"},{"NodeID":"b","Addr":"192.0.2.2:2377"}]`), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := d.otherPeer(self); got != "192.0.2.2:2377" {
		t.Errorf("%q", got)
	}
}

// A node connects to managers directly, whatever proxy the user's environment sets. Go
// reads the setting once per process, so the test needs a child.
func TestDialManagerWithoutProxy(t *testing.T) {
	const childAddr = "OVND_TEST_MANAGER"
	if addr := os.Getenv(childAddr); addr != "" {
		conn, err := dialManager(addr, &tls.Config{MinVersion: tls.VersionTLS12})
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conn.Connect()
		for state := conn.GetState(); state != connectivity.TransientFailure; state = conn.GetState() {
			conn.WaitForStateChange(t.Context(), state)
		}
		return
	}
	own, err := defaultAddr("")
	if err != nil || own.IsLoopback() {
		t.Skip("this machine has loopback addresses only, which are never asked for by a proxy")
	}
	var at [2]string // manager, proxy
	called := make(chan int, 2)
	for i := range at {
		l, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(netip.AddrPortFrom(own, 0)))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = l.Close() })
		at[i] = l.Addr().String()
		go func() {
			if conn, err := l.Accept(); err == nil {
				called <- i
				_ = conn.Close()
			}
		}()
	}
	cmd := exec.Command("/proc/self/exe", "-test.run=^TestDialManagerWithoutProxy$")
	cmd.Env = append(os.Environ(), childAddr+"="+at[0], "HTTPS_PROXY=http://"+at[1], "NO_PROXY=", "no_proxy=")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if got := <-called; got != 0 {
		t.Error("the proxy was asked for the manager")
	}
}
