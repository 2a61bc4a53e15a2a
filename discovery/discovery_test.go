package discovery

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// testTimeout is the limit for conditions that an idle machine meets within a
// second. The logs say how long it took. On a busy one gossip may lose news, which a bulk
// sync repairs within a minute.
const testTimeout = 2 * time.Minute

// lastHost is the loopback address used last. The tests have a network namespace of
// their own, so no other program uses these addresses.
var lastHost atomic.Uint32

func freshAddr() netip.Addr {
	n := lastHost.Add(1)
	return netip.AddrFrom4([4]byte{127, 1, byte(n >> 8), byte(n)})
}

// testKeys returns gossip keys with the given tags and different contents.
func testKeys(tags ...uint64) []Key {
	var keys []Key
	for _, t := range tags {
		keys = append(keys,
			Key{Subsystem: "networking:ipsec", Tag: t, Key: bytes.Repeat([]byte{0xee}, 16)},
			Key{Subsystem: SubsystemGossip, Tag: t, Key: bytes.Repeat([]byte{byte(t)}, 16)})
	}
	return keys
}

// testNet returns the configuration of network number i.
func testNet(i int) NetworkConfig {
	return NetworkConfig{
		ID:         fmt.Sprintf("net%022d", i),
		Name:       fmt.Sprintf("net%d", i),
		VNI:        encap.VNI(4097 + i),
		Subnets:    []directory.Subnet{{Prefix: netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(10 + i), 0, 0}), 16)}},
		Attachable: true,
	}
}

// testEP returns an endpoint with this host part on network number i.
func testEP(i, host int) directory.Endpoint {
	return directory.Endpoint{
		ID:   fmt.Sprintf("%032d%032d", i, host),
		Name: fmt.Sprintf("ep%d", host),
		Addr: netip.AddrFrom4([4]byte{10, byte(10 + i), byte(host >> 8), byte(host)}),
	}
}

// A testNode is a running Discovery.
type testNode struct {
	*Discovery
	t     *testing.T
	cfg   Config
	stop  func() // ends Run and waits until it returns
	store *directory.Store
}

func (n *testNode) addr() netip.Addr { return n.cfg.AdvertiseAddr }

// startNode runs a node at addr with its state in dir. tune can change the node
// before it runs.
func startNode(t *testing.T, addr netip.Addr, dir string, tune ...func(*Discovery)) *testNode {
	t.Helper()
	return startConfig(t, Config{BindAddr: addr, AdvertiseAddr: addr, StateDir: dir}, tune...)
}

// startConfig runs a node with this configuration. It sets Store and Log. The node has real sockets,
// unless the test runs [inVirtualTime].
func startConfig(t *testing.T, cfg Config, tune ...func(*Discovery)) *testNode {
	t.Helper()
	store := directory.NewStore()
	var logged testLog
	cfg.Store, cfg.Log = store, slog.New(slog.NewTextHandler(&logged, nil))
	if cfg.listen == nil {
		cfg.listen = transportOf(t)
	}
	d, err := New(cfg, new(sessions))
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range tune {
		f(d)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- d.Run(ctx) }()
	n := &testNode{Discovery: d, t: t, cfg: cfg, store: store}
	stopped := false
	n.stop = func() {
		if stopped {
			return
		}
		stopped = true
		cancel()
		select {
		case err := <-done:
			if err != nil {
				t.Errorf("Run: %v", err)
			}
			if s := d.Status(); s.Running || len(s.Nodes) > 0 || d.cfg.linkStack.Load() != nil {
				t.Errorf("after Run the status is %+v, and the link's stack %p", s, d.cfg.linkStack.Load())
			}
		case <-time.After(testTimeout):
			t.Error("Run did not return")
		}
		if t.Failed() {
			t.Logf("log of %s:\n%s", cfg.AdvertiseAddr, logged.String())
		}
	}
	t.Cleanup(n.stop)
	return n
}

// startNodes runs count nodes with the same keys, which all join through the first.
func startNodes(t *testing.T, count int, tune ...func(*Discovery)) []*testNode {
	t.Helper()
	var nodes []*testNode
	for i := range count {
		n := startNode(t, freshAddr(), t.TempDir(), tune...)
		if err := n.SetKeys(testKeys(1, 2, 3)); err != nil {
			t.Fatal(err)
		}
		if i > 0 {
			n.Join([]string{nodes[0].addr().String() + ":2377"})
		}
		nodes = append(nodes, n)
	}
	for _, n := range nodes {
		n.waitNodes(count)
	}
	return nodes
}

func (n *testNode) waitNodes(count int) {
	n.t.Helper()
	eventually.True(n.t, fmt.Sprintf("%d nodes in gossip at %s", count, n.addr()), func() bool {
		return len(n.Status().Nodes) == count
	})
}

func (n *testNode) join(i int) {
	n.t.Helper()
	if err := n.JoinNetwork(testNet(i)); err != nil {
		n.t.Fatal(err)
	}
}

func (n *testNode) add(i, host int) {
	n.t.Helper()
	if err := n.AddEndpoint(testNet(i).ID, testEP(i, host)); err != nil {
		n.t.Fatal(err)
	}
}

// find returns endpoint host of network i in n's snapshot, nil if it is missing.
func (n *testNode) find(i, host int) *directory.Endpoint {
	snap := n.store.Load(testNet(i).ID)
	if snap == nil {
		return nil
	}
	ep, _ := snap.Lookup(testEP(i, host).Addr)
	return ep
}

func (n *testNode) waitFor(i, host int) *directory.Endpoint {
	n.t.Helper()
	eventually.True(n.t, fmt.Sprintf("endpoint %d of network %d at %s", host, i, n.addr()), func() bool {
		return n.find(i, host) != nil
	})
	return n.find(i, host)
}

// waitNamed waits until n has both records of an endpoint.
func (n *testNode) waitNamed(i, host int) {
	n.t.Helper()
	eventually.True(n.t, fmt.Sprintf("endpoint %d of network %d by name at %s", host, i, n.addr()), func() bool {
		ep := n.find(i, host)
		return ep != nil && ep.Kind == directory.Task
	})
}

func (n *testNode) waitGone(i, host int) {
	n.t.Helper()
	eventually.True(n.t, fmt.Sprintf("no endpoint %d of network %d at %s", host, i, n.addr()), func() bool {
		return n.find(i, host) == nil
	})
}

func TestEndpointsSeen(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t, 3)
	for i, n := range nodes {
		n.join(0)
		n.add(0, i+1)
		if n.find(0, i+1) == nil {
			t.Fatal("local endpoint is not in the snapshot at once")
		}
	}
	for i, n := range nodes {
		for j, owner := range nodes {
			n.waitNamed(0, j+1)
			ep := n.find(0, j+1)
			if ep.VTEP != owner.addr() || ep.MAC != encap.EndpointMAC(ep.Addr) || ep.Name != fmt.Sprintf("ep%d", j+1) {
				t.Errorf("node %d has endpoint %+v", i, ep)
			}
		}
	}

	// When all nodes know each other on the network, a new endpoint arrives at
	// once.
	nodes[1].add(0, 9)
	for _, n := range nodes {
		n.waitFor(0, 9)
		ep := n.find(0, 9)
		// A peer can be known from its endpoint's record first. It has no name
		// then.
		eventually.True(t, "its names", func() bool {
			ep = n.find(0, 9)
			return ep.Name == "ep9" && ep.Kind == directory.Task && ep.NodeID == nodes[1].Name()
		})
		want := make(map[netip.Addr]string)
		for _, o := range nodes {
			want[o.addr()] = o.Name()
		}
		eventually.True(t, "all peers by name", func() bool { return maps.Equal(n.store.Load(testNet(0).ID).Peers, want) })
	}

	if err := nodes[1].RemoveEndpoint(testNet(0).ID, testEP(0, 9).ID); err != nil {
		t.Fatal(err)
	}
	for _, n := range nodes {
		n.waitGone(0, 9)
	}
}

func TestGracefulLeave(t *testing.T) { inVirtualTime(t, testGracefulLeave) }

func testGracefulLeave(t *testing.T) {
	nodes := startNodes(t, 3)
	for i, n := range nodes {
		n.join(0)
		n.add(0, i+1)
	}
	for _, n := range nodes {
		for host := 1; host <= 3; host++ {
			n.waitFor(0, host)
		}
	}
	start := time.Now()
	nodes[2].stop()
	t.Logf("leaving took %s", time.Since(start).Round(time.Millisecond))
	for _, n := range nodes[:2] {
		n.waitGone(0, 3)
		eventually.True(t, "the peer gone", func() bool {
			_, ok := n.store.Load(testNet(0).ID).Peers[nodes[2].addr()]
			return !ok
		})
	}
}

func TestNetworksAreIsolated(t *testing.T) { inVirtualTime(t, testNetworksAreIsolated) }

func testNetworksAreIsolated(t *testing.T) {
	nodes := startNodes(t, 3)
	nodes[0].join(0)
	nodes[0].join(1)
	nodes[1].join(0)
	nodes[2].join(1)
	nodes[0].add(0, 1)
	nodes[0].add(1, 1)
	nodes[1].add(0, 2)
	nodes[2].add(1, 3)
	nodes[0].waitFor(0, 2)
	nodes[0].waitFor(1, 3)
	nodes[1].waitFor(0, 1)
	nodes[2].waitFor(1, 1)

	if nodes[1].store.Load(testNet(1).ID) != nil || nodes[2].store.Load(testNet(0).ID) != nil {
		t.Error("a node has a network that it did not join")
	}
	if _, ok := nodes[1].store.Load(testNet(0).ID).Peers[nodes[2].addr()]; ok {
		t.Error("a node that is not on the network is a peer")
	}
	nodes[0].LeaveNetwork(testNet(1).ID)
	if nodes[0].store.Load(testNet(1).ID) != nil {
		t.Error("network still exists after leaving it")
	}
	nodes[2].waitGone(1, 1)
	if nodes[1].find(0, 1) == nil {
		t.Error("leaving one network removed an endpoint of another")
	}
}

// A node that has left a network and joined it again withdraws an endpoint as fast
// as others do.
func TestEndpointGoneAfterRejoin(t *testing.T) { inVirtualTime(t, testEndpointGoneAfterRejoin) }

func testEndpointGoneAfterRejoin(t *testing.T) {
	nodes := startNodes(t, 2)
	watcher, n := nodes[0], nodes[1]
	watcher.join(0)
	watcher.mu.Lock()
	watcher.networks[testNet(0).ID].deleteDelay = time.Hour
	watcher.mu.Unlock()
	on := func() bool { _, ok := watcher.store.Load(testNet(0).ID).Peers[n.addr()]; return ok }
	for host := 1; host <= 2; host++ {
		n.join(0)
		n.add(0, host)
		watcher.waitNamed(0, host)
		eventually.True(t, "its node on the network", on)
		if err := n.RemoveEndpoint(testNet(0).ID, testEP(0, host).ID); err != nil {
			t.Fatal(err)
		}
		watcher.waitGone(0, host)
		n.LeaveNetwork(testNet(0).ID)
		eventually.True(t, "its node off the network", func() bool { return !on() })
	}
}

func TestPortTaken(t *testing.T) {
	addr := freshAddr()
	l, err := net.Listen("tcp", netip.AddrPortFrom(addr, DefaultPort).String())
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	_, err = New(Config{AdvertiseAddr: addr, StateDir: t.TempDir(), Store: directory.NewStore()}, new(sessions))
	if err == nil {
		t.Fatal("New accepted a port that is in use")
	}
	for _, want := range []string{addr.String(), "7946", "--listen-addr"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("error %q lacks %q", err, want)
		}
	}
}

func TestAddressCannotBeUsed(t *testing.T) {
	const port = 7000 // no other test uses it
	taken, err := net.ListenUDP("udp4", &net.UDPAddr{Port: port})
	if err != nil {
		t.Fatal(err)
	}
	for want, addr := range map[string]netip.Addr{
		"--advertise-addr":               {},
		"needs a link":                   encap.NodeAddr("laptop"),
		"not an address of this machine": netip.MustParseAddr("203.0.113.77"),
		"docker swarm leave":             freshAddr(),
	} {
		_, err := New(Config{AdvertiseAddr: addr, Port: port}, new(sessions))
		wantError(t, err, want)
	}
	wantError(t, portError("TCP", netip.AddrPortFrom(freshAddr(), 80), syscall.EACCES), "TCP port 80")
	taken.Close()

	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a finalizer would close a forgotten socket
	for range 2 {
		if takenEverywhere(port) {
			t.Error("a free port counts as taken")
		}
	}
}

// A port may be taken between New and Run. Only that error is worth a retry.
func TestRunCannotListen(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		for failure, want := range map[error]time.Duration{syscall.EADDRINUSE: (openAttempts - 1) * openInterval, syscall.EMFILE: 0} {
			d, began := quiet(t), time.Now()
			d.cfg.listen = func(*Config) (memberlist.NodeAwareTransport, error) { return nil, failure }
			d.SetKeys(testKeys(1))
			d.saved = savedPeers{Name: "killed", Nodes: []string{freshAddr().String()}} // its leave fails first
			if err := d.Run(t.Context()); !errors.Is(err, failure) || time.Since(began) != 2*want {
				t.Errorf("%v after %v, want %v after %v", err, time.Since(began), failure, 2*want)
			}
		}
	})
}

func TestRunCannotStartNetworkDB(t *testing.T) {
	d := quiet(t)
	d.cfg.listen, d.keys, d.saved.Name = openNoSockets, []Key{{Key: []byte("short")}}, "killed"
	wantError(t, d.Run(t.Context()), "key size")
}

func TestStopDoesNotWaitForABlockedSocket(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		n := startNodes(t, 2)[0]
		sim, _ := simNets.Load(t)
		sim.(*simNet).freeze(n.addr())
		defer sim.(*simNet).mend(n.addr())
		began := time.Now()
		if n.stop(); time.Since(began) != closeTimeout || n.saved.Name != n.Name() {
			t.Errorf("stopped after %v; the next run announces the leave of %q", time.Since(began), n.saved.Name)
		}
	})
}

func TestStatusCountsConflictsAndUnsignedRecords(t *testing.T) {
	atRest(t, func(t *testing.T, n *restingNode) {
		location := peerRecord(t, "10.11.0.9/16", "02:42:0a:0b:00:09", "127.2.0.1")
		for i, id := range []string{"guest@1", "guest@2", "task"} { // a guest that moves is no reason for a warning
			n.hear(n.plain.cfg.ID, peerTable, id, location)
			if n.rest(); n.Status().Conflicts != i || strings.Contains(n.log.String(), "same address") != (id == "task") {
				t.Errorf("with %s: %+v, log: %s", id, n.Status(), n.log.String())
			}
		}
		n.hear(n.sealed.cfg.ID, peerTable, "ep", peerRecord(t, "10.10.0.9/16", "02:42:0a:0a:00:09", "127.2.0.1"))
		for _, warns := range []bool{false, true} {
			if n.rest(); n.Status().Unproven != 1 || strings.Contains(n.log.String(), "valid signature") != warns {
				t.Errorf("%+v, log: %s", n.Status(), n.log.String())
			}
			time.Sleep(unsignedDelay)
		}
	})
}
