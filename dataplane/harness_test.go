package dataplane

import (
	"context"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/ovnd/ovnd/dataplane/tun"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// testTimeout is the limit for conditions that an idle machine meets within a
// moment.
const testTimeout = time.Minute

func init() { claimTimeout = 2 * time.Second }

// A world is a lab with switches on hosts of their own, connected by veth, and with
// sandboxes.
type world struct {
	t *testing.T
	*lab.Lab
	nodes []*node
	snaps map[string]*directory.Snapshot
}

type node struct {
	w    *world
	host *lab.Host
	addr netip.Addr
	sw   *Switch
}

type sandbox struct {
	host *lab.Host
	node *node
	addr netip.Addr
	port *Port
	// alias is the port's second address, if any.
	alias netip.Addr
	meter *flowlog.Meter // of the next port; may be nil
	// files keep the device open when the port is closed.
	files []*os.File
}

// twoNodes returns two nodes that are connected by veth with this MTU, over IPv4 or
// IPv6.
func twoNodes(t *testing.T, mtu int, v6 bool) *world {
	t.Helper()
	w := &world{t: t, Lab: lab.New(t), snaps: make(map[string]*directory.Snapshot)}
	a, b := w.Host("a"), w.Host("b")
	w.Veth(mtu,
		lab.End{Host: a, Name: "eth0", Addrs: []string{"192.0.2.1/24", "2001:db8::1/64"}},
		lab.End{Host: b, Name: "eth0", Addrs: []string{"192.0.2.2/24", "2001:db8::2/64"}})
	addrs := []string{"192.0.2.1", "192.0.2.2"}
	if v6 {
		addrs = []string{"2001:db8::1", "2001:db8::2"}
	}
	w.node(a, addrs[0], Config{})
	w.node(b, addrs[1], Config{})
	return w
}

// node starts a switch on a host.
func (w *world) node(h *lab.Host, addr string, cfg Config) *node {
	w.t.Helper()
	n := &node{w: w, host: h, addr: netip.MustParseAddr(addr)}
	cfg.Underlay = netip.AddrPortFrom(n.addr, encap.VXLANPort)
	cfg.Log = slog.New(slog.NewTextHandler(w.t.Output(), nil))
	var err error
	if doErr := h.Do(func() error { n.sw, err = New(cfg); return err }); doErr != nil {
		w.t.Fatal(doErr)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- n.sw.Run(ctx) }()
	w.t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			w.t.Errorf("Run: %v", err)
		}
	})
	w.nodes = append(w.nodes, n)
	return n
}

// network creates a network and publishes it to every node.
func (w *world) network(id string, vni encap.VNI, mtu int, subnets ...string) {
	s := &directory.Snapshot{
		ID: id, Name: id, VNI: vni, MTU: mtu,
		Peers: make(map[netip.Addr]string),
	}
	for _, p := range subnets {
		prefix := netip.MustParsePrefix(p)
		s.Subnets = append(s.Subnets, directory.Subnet{Prefix: prefix, Gateway: prefix.Addr().Next()})
	}
	for _, n := range w.nodes {
		s.Peers[n.addr] = ""
	}
	w.snaps[id] = s
	w.publish(id, func(*directory.Snapshot) {})
}

// publish changes a copy of a network's snapshot and passes it to every node.
func (w *world) publish(id string, change func(*directory.Snapshot)) {
	next := *w.snaps[id]
	next.Version++
	next.Peers = maps.Clone(next.Peers)
	change(&next)
	w.snaps[id] = &next
	for _, n := range w.nodes {
		n.sw.SetNetwork(&next)
	}
}

// sandbox creates a namespace with a TUN device and adds the device to the switch.
func (n *node) sandbox(name, network, addr string) *sandbox {
	n.w.t.Helper()
	return n.attach(n.w.Host(name), "eth0", network, addr, 1)
}

// attach creates a TUN device on a host and adds it to the switch.
func (n *node) attach(h *lab.Host, dev, network, prefix string, queues int) *sandbox {
	t, snap := n.w.t, n.w.snaps[network]
	t.Helper()
	p := netip.MustParsePrefix(prefix)
	sb := &sandbox{host: h, node: n, addr: p.Addr()}
	err := h.Do(func() (err error) {
		sb.files, err = tun.Create(dev, snap.MTU, queues)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	h.Addr(dev, prefix)
	h.Up(dev)
	n.w.publish(network, func(s *directory.Snapshot) {
		s.Endpoints = s.Endpoints.With(sb.addr, &directory.Endpoint{
			Name: h.Name(), Addr: sb.addr, MAC: encap.EndpointMAC(sb.addr), VTEP: n.addr,
		})
	})
	sb.open(network)
	t.Cleanup(func() {
		for _, f := range sb.files {
			_ = f.Close()
		}
	})
	return sb
}

// open adds a port for the sandbox's device to the switch, with duplicates of its
// files.
func (sb *sandbox) open(network string) {
	t := sb.node.w.t
	t.Helper()
	cfg := PortConfig{
		NetworkID: network, EndpointID: sb.host.Name(), Name: sb.host.Name(),
		Addrs: []netip.Addr{sb.addr}, MAC: encap.EndpointMAC(sb.addr), MTU: sb.node.w.snaps[network].MTU,
		Alias: sb.alias, Meter: sb.meter,
	}
	for _, f := range sb.files {
		cfg.Queues = append(cfg.Queues, dupFile(t, f))
	}
	var err error
	if sb.port, err = sb.node.sw.AddPort(cfg); err != nil {
		t.Fatal(err)
	}
}

// ping fails the test if there is no answer.
func (sb *sandbox) ping(dst *sandbox, p lab.Ping) {
	sb.node.w.t.Helper()
	if err := sb.tryPing(dst.addr, p, testTimeout); err != nil {
		sb.node.w.t.Fatalf("ping %s → %s, %+v: %v", sb.addr, dst.addr, p, err)
	}
}

func (sb *sandbox) tryPing(dst netip.Addr, p lab.Ping, d time.Duration) error {
	ctx, cancel := context.WithTimeout(sb.node.w.t.Context(), d)
	defer cancel()
	return sb.host.Ping(ctx, dst, p)
}

// waitDrops waits until a node has dropped at least want packets for a reason.
func (n *node) waitDrops(why Drop, want uint64) {
	n.w.t.Helper()
	var st Stats
	if eventually.Within(testTimeout).Holds(func() bool { st = n.sw.Stats(); return st.Total.Drops[why.String()] >= want }) {
		return
	}
	n.w.t.Fatalf("%s: %d packets dropped as %s, want %d; all drops: %v", n.host.Name(), st.Total.Drops[why.String()], why, want, st.Total.Drops)
}

// checkLedgers waits until the counters of all nodes account for every packet.
func (w *world) checkLedgers() {
	w.t.Helper()
	for _, n := range w.nodes {
		var st Stats
		if !eventually.Within(testTimeout).Holds(func() bool { st = n.sw.Stats(); return st.Total.Closed() }) {
			w.t.Errorf("%s: counters do not account for every packet: %+v", n.host.Name(), st.Total)
		}
		for _, net := range st.Networks {
			if !net.Ledger.Closed() {
				w.t.Errorf("%s: counters of network %s do not account for every packet: %+v", n.host.Name(), net.Name, net.Ledger)
			}
		}
	}
}

func dupFile(t *testing.T, f *os.File) *os.File {
	t.Helper()
	fd, err := tun.Duplicate(f)
	if err != nil {
		t.Fatal(err)
	}
	return fd
}

// waitDelivered waits until a node has written want packets to its sandboxes, and
// fails the test if there are more.
func (n *node) waitDelivered(want uint64) {
	n.w.t.Helper()
	var st Stats
	eventually.Within(testTimeout).Holds(func() bool { st = n.sw.Stats(); return st.Total.PortOut.Packets >= want })
	if got := st.Total.PortOut.Packets; got != want {
		n.w.t.Fatalf("%s: %d packets delivered, want %d; drops: %v", n.host.Name(), got, want, st.Total.Drops)
	}
}

// descriptors returns the number of open files of this process.
func descriptors(t *testing.T) int {
	t.Helper()
	d, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	return len(d)
}
