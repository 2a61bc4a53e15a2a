package dataplane

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// An echoStack is a network stack that answers pings to any address, from the
// worker that delivers them or from a goroutine of its own.
type echoStack struct {
	t    *testing.T
	port *StackPort
	own  bool // answers from a goroutine of its own

	mu       sync.Mutex
	received map[netip.Addr]int // wire packets by destination
	largest  int                // length of the largest received packet in bytes
	errors   []byte             // ICMP types and codes of received errors
	sending  atomic.Bool        // a goroutine is in Inject, with locks that errors need
	wg       sync.WaitGroup
}

// stack adds an echoStack to the switch.
func (n *node) stack(cfg StackPortConfig, own bool) *echoStack {
	n.w.t.Helper()
	e := &echoStack{t: n.w.t, own: own, received: make(map[netip.Addr]int)}
	cfg.Deliver = e.deliver
	if cfg.Name == "" {
		cfg.Name = "stack"
	}
	cfg.MAC = encap.EndpointMAC(cfg.Addrs[0])
	e.mu.Lock() // deliver may be called before AddStackPort returns
	var err error
	e.port, err = n.sw.AddStackPort(cfg)
	e.mu.Unlock()
	if err != nil {
		n.w.t.Fatal(err)
	}
	n.w.t.Cleanup(func() {
		_ = e.port.Close()
		e.wg.Wait()
	})
	return e
}

func (e *echoStack) deliver(frame []byte, packets int) {
	ip, err := encap.ParseIP(frame[pkt.MetaLen:])
	if err != nil {
		e.t.Errorf("delivered invalid packet %x: %v", frame, err)
		return
	}
	plan, err := pkt.NewPlan(pkt.ParseMeta(frame), ip)
	if err != nil || plan.Count() != packets {
		e.t.Errorf("super-packet of %d wire packets delivered as %d: %v", plan.Count(), packets, err)
	}
	e.mu.Lock()
	e.received[ip.Dst()] += packets
	e.largest = max(e.largest, len(ip.Packet))
	if b := ip.Payload(); ip.Protocol == encap.ProtocolICMP && b[0] != 8 {
		e.errors = append(e.errors, b[0], b[1])
		for began := time.Now(); e.sending.Load(); time.Sleep(time.Millisecond) {
			if time.Since(began) > 30*time.Second {
				e.t.Error("ICMP error delivered by the sending goroutine")
				break
			}
		}
	}
	port := e.port
	e.mu.Unlock()
	reply := echoReply(frame, ip)
	switch {
	case reply == nil:
	case e.own:
		e.wg.Go(func() { port.Inject([][]byte{reply}) })
	default:
		port.Inject([][]byte{reply})
	}
}

// count returns the number of wire packets that were sent to a.
func (e *echoStack) count(a string) int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.received[netip.MustParseAddr(a)]
}

// echoReply returns the answer to an ICMP echo request, or nil for other packets.
func echoReply(frame []byte, ip encap.IP) []byte {
	if ip.Protocol != encap.ProtocolICMP || ip.IsFragment() || ip.Payload()[0] != 8 {
		return nil
	}
	b := bytes.Clone(frame[:pkt.MetaLen+len(ip.Packet)])
	pkt.Meta{}.Put(b)
	p := encap.IPv4(b[pkt.MetaLen:])
	src, dst := ip.Src().As4(), ip.Dst().As4()
	copy(p[12:], dst[:])
	copy(p[16:], src[:])
	p.UpdateChecksum()
	icmp := p.Payload()
	icmp[0], icmp[2], icmp[3] = 0, 0, 0
	binary.BigEndian.PutUint16(icmp[2:], encap.Checksum(icmp, 0))
	return b
}

// A batchStack keeps frames until Flush, and then passes them to deliver.
type batchStack struct {
	mu      sync.Mutex
	deliver func(frame []byte, packets int)
	frames  [][]byte
	flushed int // frames
}

func (b *batchStack) Enqueue(frame []byte, _ int) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.frames = append(b.frames, bytes.Clone(frame))
	return len(b.frames) == 1
}

func (b *batchStack) Flush() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, f := range b.frames {
		b.flushed++
		b.deliver(f, 1)
	}
	b.frames = nil
}

// A worker passes packets to a port's Batch, and flushes it before it waits for more.
func TestBatchReceiver(t *testing.T) {
	w, a, _ := newStar(t)
	gateway, batch := netip.MustParseAddr("172.18.0.1"), &batchStack{}
	batch.mu.Lock()
	batch.deliver = w.nodes[0].stack(StackPortConfig{NetworkID: starID, Addrs: []netip.Addr{gateway}, Hub: true, Batch: batch}, false).deliver
	batch.mu.Unlock()
	const pings = 3
	for range pings {
		if err := a.tryPing(gateway, lab.Ping{}, testTimeout); err != nil {
			t.Fatal(err)
		}
	}
	batch.mu.Lock()
	defer batch.mu.Unlock()
	if batch.flushed < pings {
		t.Errorf("%d of %d pings came in batches", batch.flushed, pings)
	}
}

func TestStackPortGivesWayToASandbox(t *testing.T) {
	w := twoNodes(t, 1500, false)
	w.network("net", 4097, 1450, "10.10.0.0/16")
	n, addr, evictions := w.nodes[0], netip.MustParseAddr("10.10.0.5"), 0
	old := n.stack(StackPortConfig{NetworkID: "net", Addrs: []netip.Addr{addr}, OnEvict: func() { evictions++ }}, false)
	client := n.sandbox("client", "net", "10.10.0.6/16")
	if evictions != 0 {
		t.Fatal("a port with another address has evicted the stack")
	}
	n.sandbox("next", "net", "10.10.0.5/16")
	_ = old.port.Close() // the sandbox has its slot now
	if err := client.tryPing(addr, lab.Ping{}, testTimeout); err != nil || evictions != 1 || old.count(addr.String()) != 0 {
		t.Errorf("after %d evictions the stack has got %d packets; ping: %v", evictions, old.count(addr.String()), err)
	}
}

const starID = "docker_gwbridge"

// newStar returns a star network with two sandboxes on the first node, which have a
// default route.
func newStar(t *testing.T) (w *world, a, b *sandbox) {
	t.Helper()
	w = twoNodes(t, 1500, false)
	w.network(starID, 0, 1500, "172.18.0.0/16")
	a = w.nodes[0].sandbox("sa", starID, "172.18.0.2/16")
	b = w.nodes[0].sandbox("sb", starID, "172.18.0.3/16")
	for _, sb := range []*sandbox{a, b} {
		sb.host.Route("0.0.0.0/0", "eth0", netip.MustParseAddr("172.18.0.1"))
	}
	return w, a, b
}

// Sandboxes reach the hub at any address, and never each other.
func TestStar(t *testing.T) {
	for _, own := range []bool{false, true} {
		w, a, b := newStar(t)
		if err := a.tryPing(netip.MustParseAddr("172.18.0.1"), lab.Ping{}, 300*time.Millisecond); err == nil {
			t.Error("star network without a hub answered")
		}
		w.nodes[0].waitDrops(DropNoHub, 1)
		hub := w.nodes[0].stack(StackPortConfig{NetworkID: starID, Addrs: []netip.Addr{netip.MustParseAddr("172.18.0.1")}, Hub: true}, own)
		for _, to := range []string{"172.18.0.1", "198.51.100.7", "10.1.2.3"} {
			if err := a.tryPing(netip.MustParseAddr(to), lab.Ping{Size: 1500, DF: true}, testTimeout); err != nil {
				t.Errorf("ping of %s: %v", to, err)
			}
		}
		if err := a.tryPing(b.addr, lab.Ping{}, 300*time.Millisecond); err == nil {
			t.Error("a sandbox reached the other one")
		}
		w.nodes[0].waitDrops(DropSpoofed, 1) // the hub's answer comes from the other sandbox's address
		if hub.count(b.addr.String()) == 0 {
			t.Error("packets to another sandbox do not go to the hub")
		}
		st := w.nodes[0].sw.Stats()
		for _, p := range st.Ports {
			if p.Name == "sb" && p.In.Packets != 0 {
				t.Errorf("%d packets delivered to the other sandbox, want none", p.In.Packets)
			}
		}
		if st.Total.WireOut.Packets != 0 {
			t.Errorf("%d packets of a star network sent to the underlay, want none", st.Total.WireOut.Packets)
		}
		w.checkLedgers()
	}
}

// A frame from a peer with VNI 0 does not reach the star network.
func TestStarNotOnTheWire(t *testing.T) {
	w, a, _ := newStar(t)
	newRawSender(t, w.nodes[1].host, "192.0.2.2", w.nodes[0]).send(datagram(0, encap.EndpointMAC(a.addr), "172.18.0.1", "172.18.0.2"))
	w.nodes[0].waitDrops(DropUnknownVNI, 1)
	w.checkLedgers()
}

// The stack of every node has the VIPs of the snapshot as long as they exist, and
// sends to sandboxes on both nodes.
func TestVIP(t *testing.T) {
	w := twoNodes(t, 1500, false)
	w.network("net", 4097, 1450, "10.10.0.0/16")
	a := w.nodes[0].sandbox("sa", "net", "10.10.0.3/16")
	b := w.nodes[1].sandbox("sb", "net", "10.10.0.4/16")
	vip := netip.MustParseAddr("10.10.0.9")
	serve := func(s *directory.Snapshot) {
		s.VIPs = directory.MapOf(map[netip.Addr]*directory.Service{vip: {ID: "s", Name: "s", VIP: vip}})
	}
	w.publish("net", serve)
	if err := a.tryPing(vip, lab.Ping{}, 300*time.Millisecond); err == nil {
		t.Error("VIP without a stack answered")
	}
	lb0 := w.nodes[0].stack(StackPortConfig{NetworkID: "net", Name: "lb0", Addrs: []netip.Addr{netip.MustParseAddr("10.10.0.5")}, VIPs: true}, true)
	lb1 := w.nodes[1].stack(StackPortConfig{NetworkID: "net", Name: "lb1", Addrs: []netip.Addr{netip.MustParseAddr("10.10.0.6")}, VIPs: true}, false)
	w.publish("net", func(s *directory.Snapshot) {
		for i, lb := range []string{"10.10.0.5", "10.10.0.6"} {
			addr := netip.MustParseAddr(lb)
			s.Endpoints = s.Endpoints.With(addr, &directory.Endpoint{
				Name: "lb-net", Kind: directory.LoadBalancer, Addr: addr, MAC: encap.EndpointMAC(addr), VTEP: w.nodes[i].addr,
			})
		}
	})
	for _, sb := range []*sandbox{a, b} {
		for _, to := range []string{"10.10.0.9", "10.10.0.5", "10.10.0.6"} {
			if err := sb.tryPing(netip.MustParseAddr(to), lab.Ping{Size: 1450, DF: true}, testTimeout); err != nil {
				t.Errorf("ping %s → %s: %v", sb.addr, to, err)
			}
		}
	}
	if lb0.count("10.10.0.9") == 0 || lb1.count("10.10.0.9") == 0 {
		t.Error("VIP was not answered on the client's own node")
	}
	w.publish("net", func(s *directory.Snapshot) { s.VIPs = directory.Map[netip.Addr, *directory.Service]{} })
	if err := a.tryPing(vip, lab.Ping{}, 300*time.Millisecond); err == nil {
		t.Error("removed VIP answered")
	}
	w.publish("net", serve)
	_ = lb0.port.Close()
	if err := a.tryPing(vip, lab.Ping{}, 300*time.Millisecond); err == nil {
		t.Error("closed stack port answered")
	}
	lb0.port.Inject([][]byte{make([]byte, 60)}) // does nothing
	w.checkLedgers()
}

// Which VTEPs may send to and from VIPs and load balancers' addresses, and which
// node answers ARP for them.
func TestVIPOnTheWire(t *testing.T) {
	w := twoNodes(t, 1500, false)
	w.network("net", 4097, 1450, "10.10.0.0/16")
	vip, lb := netip.MustParseAddr("10.10.0.9"), netip.MustParseAddr("10.10.0.5")
	client := netip.MustParseAddr("10.10.0.200")
	w.publish("net", func(s *directory.Snapshot) {
		s.VIPs = directory.MapOf(map[netip.Addr]*directory.Service{vip: {ID: "s", Name: "s", VIP: vip}})
		s.Endpoints = s.Endpoints.With(lb, &directory.Endpoint{Kind: directory.LoadBalancer, Addr: lb, MAC: encap.EndpointMAC(lb), VTEP: w.nodes[1].addr})
		s.StaticVTEPs = []directory.StaticVTEP{{Name: "x", VTEP: netip.MustParseAddr("192.0.2.9"), Addr: client, MAC: encap.EndpointMAC(client)}}
	})
	w.nodes[0].sandbox("sa", "net", "10.10.0.3/16")
	stacks := make([]*echoStack, 2)
	for i, n := range w.nodes {
		addr := netip.AddrFrom4([4]byte{10, 10, 0, byte(20 + i)})
		stacks[i] = n.stack(StackPortConfig{NetworkID: "net", Addrs: []netip.Addr{addr}, VIPs: true}, false)
	}
	w.nodes[1].host.Addr("eth0", "192.0.2.9/24")
	peer := newRawSender(t, w.nodes[1].host, "192.0.2.2", w.nodes[0])
	external := newRawSender(t, w.nodes[1].host, "192.0.2.9", w.nodes[0])

	mac := encap.EndpointMAC(netip.MustParseAddr("10.10.0.20"))
	to := encap.EndpointMAC(netip.MustParseAddr("10.10.0.3"))
	peer.send(datagram(4097, mac, "10.10.0.7", "10.10.0.9"))
	w.nodes[0].waitDrops(DropForeignVIP, 1)
	peer.send(datagram(4097, to, "10.10.0.9", "10.10.0.3")) // from the VIP
	w.nodes[0].waitDrops(DropStolenSource, 1)
	external.send(datagram(4097, to, "10.10.0.9", "10.10.0.3"))
	w.nodes[0].waitDrops(DropStolenSource, 2)
	external.send(datagram(4097, to, "10.10.0.5", "10.10.0.3")) // from the load balancer of the peer
	w.nodes[0].waitDrops(DropStolenSource, 3)
	peer.send(datagram(4097, to, "10.10.0.5", "10.10.0.3"))
	w.nodes[0].waitDelivered(1)
	external.send(datagram(4097, mac, "10.10.0.200", "10.10.0.9"))
	w.nodes[0].waitDelivered(2)
	if n := stacks[0].count("10.10.0.9"); n != 1 {
		t.Errorf("%d packets to the VIP delivered, want only the one from the external VTEP", n)
	}

	for i, n := range w.nodes {
		f := newRawSender(t, w.nodes[1].host, "192.0.2.9:4790", n)
		was := n.sw.Stats().Total
		f.send(arpRequest(4097, client, vip))
		f.send(arpRequest(4097, client, netip.AddrFrom4([4]byte{10, 10, 0, byte(20 + i)})))
		for n.sw.Stats().Total.Consumed.Packets < was.Consumed.Packets+2 {
			time.Sleep(5 * time.Millisecond)
		}
		// Each node answers for the address of its own stack, and one node for the
		// VIP.
		if got, want := n.sw.Stats().Total.Originated.Packets-was.Originated.Packets, uint64(2-i); got != want {
			t.Errorf("%s: %d ARP answers, want %d", n.host.Name(), got, want)
		}
		_ = f.conn.Close()
	}
	w.checkLedgers()
}

// arpRequest returns a VXLAN frame with an ARP request for target.
func arpRequest(vni encap.VNI, src, target netip.Addr) []byte {
	b := make([]byte, plainPrefix+encap.ARPLen)
	encap.PutVXLAN(b, vni)
	encap.PutEthernet(b[encap.VXLANHeaderLen:], encap.BroadcastMAC, encap.EndpointMAC(src), encap.EtherTypeARP)
	encap.PutARPRequest(b[plainPrefix:], encap.EndpointMAC(src), src, target)
	return b
}

// A stack is told the underlay's MTU if its packet is too large, by an error from
// another goroutine than that of Inject.
func TestStackTooBig(t *testing.T) {
	w := twoNodes(t, 1400, false)
	w.network("net", 4097, 1450, "10.10.0.0/16")
	b := w.nodes[1].sandbox("sb", "net", "10.10.0.4/16")
	addr := netip.MustParseAddr("10.10.0.5")
	e := w.nodes[0].stack(StackPortConfig{NetworkID: "net", Addrs: []netip.Addr{addr}}, false)
	frame := make([]byte, pkt.MetaLen+1450)
	encap.PutIPv4(frame[pkt.MetaLen:], addr, b.addr, encap.ProtocolUDP, 1430)
	e.sending.Store(true)
	e.port.Inject([][]byte{frame})
	e.sending.Store(false)
	e.waitError(3, 4)
	w.checkLedgers()
}

// A stack gets an ICMP error if it sends to an address that does not exist.
func TestStackAbsent(t *testing.T) {
	w := twoNodes(t, 1500, false)
	w.network("net", 4097, 1450, "10.10.0.0/16")
	addr := netip.MustParseAddr("10.10.0.5")
	e := w.nodes[0].stack(StackPortConfig{NetworkID: "net", Addrs: []netip.Addr{addr}}, false)
	frame := tcpSuper(addr, netip.MustParseAddr("10.10.0.77"), 100)
	// Unknown addresses are remembered for each injecting goroutine.
	if !eventually.Within(testTimeout).Holds(func() bool {
		e.sending.Store(true)
		e.port.Inject([][]byte{frame})
		e.sending.Store(false)
		return e.heardError(3, 1)
	}) {
		t.Error("no ICMP error for an unused address")
	}
	w.checkLedgers()
}

// waitError waits for an ICMP error.
func (e *echoStack) waitError(kind, code byte) {
	e.t.Helper()
	if !eventually.Within(testTimeout).Holds(func() bool { return e.heardError(kind, code) }) {
		e.t.Errorf("ICMP error %d/%d did not arrive", kind, code)
	}
}

// heardError reports whether the first received ICMP error has this type and code.
func (e *echoStack) heardError(kind, code byte) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return len(e.errors) >= 2 && e.errors[0] == kind && e.errors[1] == code
}

// Invalid configurations of stack ports and invalid packets from a stack are
// refused.
func TestStackRules(t *testing.T) {
	w := twoNodes(t, 1500, false)
	w.network("net", 4097, 1450, "10.10.0.0/16")
	a := w.nodes[0].sandbox("sa", "net", "10.10.0.3/16")
	sw := w.nodes[0].sw
	ownAddr, otherAddr := netip.MustParseAddr("10.10.0.5"), netip.MustParseAddr("10.10.0.6")
	one := w.nodes[0].stack(StackPortConfig{NetworkID: "net", Addrs: []netip.Addr{ownAddr}, VIPs: true}, false)
	w.nodes[0].stack(StackPortConfig{NetworkID: "net", Addrs: []netip.Addr{otherAddr}}, false)
	ignore := func([]byte, int) {}
	for _, cfg := range []StackPortConfig{
		{NetworkID: "net", Addrs: []netip.Addr{a.addr}, Deliver: ignore},
		{NetworkID: "net", Addrs: []netip.Addr{netip.MustParseAddr("10.10.0.7")}, VIPs: true, Deliver: ignore},
		{NetworkID: "net", Deliver: ignore},
		{NetworkID: "net", Addrs: []netip.Addr{netip.MustParseAddr("10.10.0.7")}},
	} {
		if p, err := sw.AddStackPort(cfg); err == nil {
			t.Errorf("invalid configuration accepted: %+v", cfg)
			_ = p.Close()
		}
	}
	from := func(src, dst netip.Addr) []byte {
		b := make([]byte, pkt.MetaLen+28)
		encap.PutIPv4(b[pkt.MetaLen:], src, dst, encap.ProtocolUDP, 8)
		return b
	}
	one.port.Inject([][]byte{
		from(netip.MustParseAddr("10.10.0.9"), a.addr), // not a VIP
		from(ownAddr, otherAddr),
		from(ownAddr, ownAddr),
		nil,
		from(ownAddr, a.addr),
	})
	w.nodes[0].waitDrops(DropSpoofed, 1)
	w.nodes[0].waitDrops(DropStackLoop, 1)
	w.nodes[0].waitDrops(DropMalformed, 1)
	w.nodes[0].waitDelivered(2)
	w.checkLedgers()
}

// Bulk TCP data is delivered to a stack as super-packets, from this node and from
// another, while several goroutines inject packets and networks and ports change.
func TestStackSuper(t *testing.T) {
	w := twoNodes(t, 1500, false)
	w.network("net", 4097, 1450, "10.10.0.0/16")
	a := w.nodes[0].sandbox("sa", "net", "10.10.0.3/16")
	addr := netip.MustParseAddr("10.10.0.5")
	e := w.nodes[1].stack(StackPortConfig{NetworkID: "net", Addrs: []netip.Addr{addr}}, false)
	w.publish("net", func(s *directory.Snapshot) {
		s.Endpoints = s.Endpoints.With(addr, &directory.Endpoint{Addr: addr, MAC: encap.EndpointMAC(addr), VTEP: w.nodes[1].addr})
	})
	sender := w.nodes[0].stack(StackPortConfig{NetworkID: "net", Addrs: []netip.Addr{netip.MustParseAddr("10.10.0.6")}}, false)
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for range 50 {
				sender.port.Inject([][]byte{
					tcpSuper(netip.MustParseAddr("10.10.0.6"), addr, 40000),
					tcpSuper(netip.MustParseAddr("10.10.0.6"), a.addr, 3000),
				})
			}
		})
	}
	for i := range 20 {
		w.publish("net", func(s *directory.Snapshot) { s.Name = string(rune('a' + i)) })
		p, err := w.nodes[0].sw.AddStackPort(StackPortConfig{
			NetworkID: "net", Addrs: []netip.Addr{netip.MustParseAddr("10.10.0.8")}, Deliver: func([]byte, int) {},
		})
		if err != nil {
			t.Fatal(err)
		}
		_ = p.Close()
	}
	wg.Wait()
	largest := 0
	if !eventually.Within(testTimeout).Holds(func() bool {
		e.mu.Lock()
		defer e.mu.Unlock()
		largest = e.largest
		return largest >= 2*1450
	}) {
		t.Errorf("largest delivered packet has %d bytes, want a super-packet; %+v", largest, w.nodes[1].sw.Stats().Total)
	}
	w.checkLedgers()
}

// tcpSuper returns a TCP super-packet with n bytes of payload.
func tcpSuper(src, dst netip.Addr, n int) []byte {
	b := make([]byte, pkt.MetaLen+encap.IPv4HeaderLen+encap.TCPHeaderLen+n)
	p := encap.PutIPv4(b[pkt.MetaLen:], src, dst, encap.ProtocolTCP, encap.TCPHeaderLen+n)
	seg := p.Payload()
	seg[12], seg[13] = 5<<4, 0x10 // ACK
	binary.BigEndian.PutUint16(seg[16:], uint16(p.PseudoSum(encap.ProtocolTCP, len(seg))))
	pkt.Meta{
		Flags: pkt.NeedsChecksum, GSO: pkt.GSOTCPv4, GSOSize: 1400,
		CsumStart: encap.IPv4HeaderLen, CsumOffset: encap.TCPChecksumOffset,
	}.Put(b)
	return b
}

// Sending through a stack port causes no allocations.
func TestInjectAllocs(t *testing.T) {
	w := twoNodes(t, 1500, false)
	w.network("net", 4097, 1450, "10.10.0.0/16")
	b := w.nodes[1].sandbox("sb", "net", "10.10.0.4/16")
	src := netip.MustParseAddr("10.10.0.6")
	e := w.nodes[0].stack(StackPortConfig{NetworkID: "net", Addrs: []netip.Addr{src}}, false)
	frames := [][]byte{tcpSuper(src, b.addr, 30000)}
	if n := testing.AllocsPerRun(200, func() { e.port.Inject(frames) }); n >= 1 {
		t.Errorf("%v allocations for each call, want none", n)
	}
	w.checkLedgers()
}

// TestStackRewrites has a stack answer pings by changing them in place, to a sandbox of
// its own node and one of another: no packet is delivered, and each is accounted for.
func TestStackRewrites(t *testing.T) {
	w := twoNodes(t, 1500, false)
	w.network("net", 4097, 1450, "10.10.0.0/16")
	a, b := w.nodes[0].sandbox("sa", "net", "10.10.0.3/16"), w.nodes[1].sandbox("sb", "net", "10.10.0.4/16")
	own := netip.MustParseAddr("10.10.0.9")
	w.publish("net", func(s *directory.Snapshot) {
		s.Endpoints = s.Endpoints.With(own, &directory.Endpoint{Name: "lb", Addr: own, MAC: encap.EndpointMAC(own), VTEP: w.nodes[0].addr})
	})
	var rewritten atomic.Int64
	stack := w.nodes[0].stack(StackPortConfig{
		NetworkID: "net", EndpointID: "lb", Addrs: []netip.Addr{own}, MTU: 1450,
		Rewrite: func(frame []byte, packets int) bool {
			ip, err := encap.ParseIP(frame[pkt.MetaLen:])
			if err != nil {
				return false
			}
			reply := echoReply(frame, ip)
			rewritten.Add(int64(packets))
			return copy(frame, reply) > 0
		},
	}, false)
	for _, sb := range []*sandbox{a, b} {
		if err := sb.tryPing(own, lab.Ping{Size: 1000}, testTimeout); err != nil {
			t.Errorf("ping from %s: %v", sb.addr, err)
		}
	}
	if n := stack.count("10.10.0.9"); n > 0 || rewritten.Load() < 2 {
		t.Errorf("%d packets were delivered, %d rewritten; want none and 2 at least", n, rewritten.Load())
	}
	w.checkLedgers()
}

func TestStackGetsWhatItDoesNotRewrite(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.stack("a", "10.0.0.2", StackPortConfig{Rewrite: func([]byte, int) bool { return false }})
		r.receive("n2", udpIn)
		r.expect("a: " + udpIn)
	})
}

func TestMeterOfStackSeesAllWays(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.change(func(s *directory.Snapshot) { s.Multicast = true })
		log := flowlog.New(t.TempDir(), 0)
		a := r.stack("a", "10.0.0.2", StackPortConfig{Multicast: true, Meter: flowlog.NewMeter(log, portNamer{})})
		r.receive("n2", "SYN 10.0.0.20:40000 > 10.0.0.2:1")
		r.send(r.stack("b", "10.0.0.3", StackPortConfig{}), "SYN 10.0.0.3:40000 > 10.0.0.2:2")
		r.send(a, "udp 10.0.0.2:40000 > 10.0.0.20:3", "udp 10.0.0.2:40000 > 239.1.1.1:4")
		r.collect()
		r.stop()
		r.Close() // it ends the flows
		var ports []uint16
		for k := range must(log.Query(t.Context(), flowlog.Filter{})).Rows {
			ports = append(ports, k.Port)
		}
		slices.Sort(ports)
		equal(t, "ports in the log", fmt.Sprint(ports), "[1 2 3 4]")
	})
}

func TestMoreSendersThanInjectors(t *testing.T) {
	sw := must(New(Config{NoUnderlay: true, Workers: 1}))
	defer sw.Close()
	p := must(sw.AddStackPort(StackPortConfig{Hub: true, Deliver: func([]byte, int) {}}))
	var senders sync.WaitGroup
	var inside atomic.Int32
	for range 4 * minInjectors {
		senders.Go(func() {
			p.inject(func(*forwarder, *entry) {
				equal(t, "two senders share an injector", inside.Add(1) > minInjectors, false)
				time.Sleep(5 * time.Millisecond) // makes them overlap
				inside.Add(-1)
			})
		})
	}
	senders.Wait()
}
