package dataplane

import (
	"encoding/binary"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// An externalVTEP is a VTEP outside the swarm that consists of one socket.
type externalVTEP struct {
	*rawSender
	mac encap.MAC
}

// learned returns a node with a network that learns addresses from an external
// VTEP, a sandbox on the network, and that VTEP.
func learned(t *testing.T) (*world, *sandbox, *externalVTEP) {
	w := &world{t: t, Lab: lab.New(t), snaps: make(map[string]*directory.Snapshot)}
	a, b := w.Host("a"), w.Host("b")
	w.Veth(1500,
		lab.End{Host: a, Name: "eth0", Addrs: []string{"192.0.2.1/24"}},
		lab.End{Host: b, Name: "eth0", Addrs: []string{"192.0.2.2/24"}})
	n := w.node(a, "192.0.2.1", Config{})
	w.network("net", 4097, 1450, "10.10.0.0/16", "fd00:10::/64")
	w.publish("net", func(s *directory.Snapshot) {
		s.StaticVTEPs = []directory.StaticVTEP{{Name: "x", VTEP: netip.MustParseAddr("192.0.2.2"), Learn: true}}
	})
	sb := n.sandbox("sa", "net", "10.10.0.3/16")
	f := &externalVTEP{rawSender: newRawSender(t, b, "192.0.2.2:4789", n), mac: encap.MAC{2, 0, 0, 0, 0, 9}}
	return w, sb, f
}

// next returns the next received frame with this EtherType.
func (f *externalVTEP) next(etherType uint16) []byte {
	f.t.Helper()
	b := make([]byte, 2048)
	_ = f.conn.SetReadDeadline(time.Now().Add(testTimeout))
	for {
		n, err := f.conn.Read(b)
		if err != nil {
			f.t.Fatal(err)
		}
		vni, frame, err := encap.ParseVXLAN(b[:n], encap.ReservedDrop)
		if err == nil && vni == 4097 && binary.BigEndian.Uint16(frame[12:]) == etherType {
			return frame
		}
	}
}

// frame sends an Ethernet frame with this payload.
func (f *externalVTEP) frame(dst encap.MAC, etherType uint16, payload []byte) {
	f.t.Helper()
	b := make([]byte, plainPrefix, plainPrefix+len(payload))
	encap.PutVXLAN(b, 4097)
	encap.PutEthernet(b[encap.VXLANHeaderLen:], dst, f.mac, etherType)
	f.send(append(b, payload...))
}

// The node resolves an address behind an external VTEP. The first packets wait for
// the ARP answer, later ones do not.
func TestLearn(t *testing.T) {
	w, sb, f := learned(t)
	var conn net.Conn
	if err := sb.host.Do(func() (err error) {
		conn, err = net.Dial("udp", "10.10.0.99:9")
		return err
	}); err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for range 3 {
		_, _ = conn.Write([]byte("held"))
	}
	ask, err := encap.ParseARP(f.next(encap.EtherTypeARP)[14:])
	if err != nil || ask.Op != encap.ARPRequest || ask.Sender != sb.addr || ask.Target.String() != "10.10.0.99" {
		t.Fatalf("ARP request %+v, error %v, want the sandbox asking for 10.10.0.99", ask, err)
	}
	reply := make([]byte, encap.ARPLen)
	encap.PutARPReply(reply, ask, f.mac)
	f.frame(ask.SenderMAC, encap.EtherTypeARP, reply)
	for i := range 4 {
		if i == 3 {
			_, _ = conn.Write([]byte("known"))
		}
		if dst := encap.MAC(f.next(encap.EtherTypeIPv4)[:6]); dst != f.mac {
			t.Errorf("packet %d sent to %s, want %s", i, dst, f.mac)
		}
	}

	// The VTEP asks for the sandbox and gets an answer. It asks for another address
	// and gets none.
	request := make([]byte, encap.ARPLen)
	encap.PutARPRequest(request, f.mac, netip.MustParseAddr("10.10.0.99"), netip.MustParseAddr("10.10.0.50"))
	f.frame(encap.BroadcastMAC, encap.EtherTypeARP, request)
	encap.PutARPRequest(request, f.mac, netip.MustParseAddr("10.10.0.99"), sb.addr)
	f.frame(encap.BroadcastMAC, encap.EtherTypeARP, request)
	got, err := encap.ParseARP(f.next(encap.EtherTypeARP)[14:])
	if err != nil || got.Op != encap.ARPReply || got.Sender != sb.addr || got.SenderMAC != encap.EndpointMAC(sb.addr) {
		t.Errorf("ARP answer %+v, error %v, want the sandbox's MAC address", got, err)
	}

	// Learning does not override the directory.
	w.publish("net", func(s *directory.Snapshot) {
		a := netip.MustParseAddr("10.10.0.77")
		s.Endpoints = s.Endpoints.With(a, &directory.Endpoint{Addr: a, VTEP: netip.MustParseAddr("192.0.2.44")})
	})
	encap.PutARPRequest(request, f.mac, netip.MustParseAddr("10.10.0.77"), sb.addr)
	f.frame(encap.BroadcastMAC, encap.EtherTypeARP, request)
	w.nodes[0].waitDrops(DropStolenSource, 1)
	w.checkLedgers()
}

// A new endpoint sends a packet before gossip has announced it, and gets an answer.
// When gossip announces another node for the address, that counts.
func TestEarlyPacket(t *testing.T) {
	w, sb, f := learned(t)
	other := netip.MustParseAddr("10.10.0.60")
	w.publish("net", func(s *directory.Snapshot) {
		s.StaticVTEPs = nil
		s.Peers[netip.MustParseAddr("192.0.2.2")] = "x"
	})
	ping := func() {
		b := make([]byte, encap.IPv4HeaderLen+8)
		encap.PutIPv4(b, other, sb.addr, encap.ProtocolICMP, 8)
		icmp := b[encap.IPv4HeaderLen:]
		icmp[0] = 8 // echo request, RFC 792
		binary.BigEndian.PutUint16(icmp[2:], encap.Checksum(icmp, 0))
		f.frame(encap.EndpointMAC(sb.addr), encap.EtherTypeIPv4, b)
	}
	ping()
	if dst := encap.MAC(f.next(encap.EtherTypeIPv4)[:6]); dst != f.mac {
		t.Errorf("answer sent to %s, want %s", dst, f.mac)
	}
	w.publish("net", func(s *directory.Snapshot) {
		s.Endpoints = s.Endpoints.With(other, &directory.Endpoint{Addr: other, VTEP: netip.MustParseAddr("192.0.2.44")})
	})
	ping()
	w.nodes[0].waitDrops(DropStolenSource, 1)
	w.checkLedgers()
}

// Neighbour solicitations of IPv6 are answered like ARP requests.
func TestNeighbourDiscovery(t *testing.T) {
	w, _, f := learned(t)
	addr, asker := netip.MustParseAddr("fd00:10::3"), netip.MustParseAddr("fd00:10::99")
	w.nodes[0].attach(w.Host("s6"), "eth0", "net", "fd00:10::3/64", 1)
	ns := make([]byte, encap.NDLen)
	encap.PutNS(ns, f.mac, asker, addr)
	f.frame(encap.MulticastMAC(encap.SolicitedNode(addr)), encap.EtherTypeIPv6, ns)
	ip, err := encap.ParseIP(f.next(encap.EtherTypeIPv6)[14:])
	if err != nil {
		t.Fatal(err)
	}
	na, err := encap.ParseNA(ip)
	if err != nil || na.Target != addr || na.MAC != encap.EndpointMAC(addr) {
		t.Errorf("neighbour advertisement %+v, error %v, want the sandbox's MAC address", na, err)
	}
	w.checkLedgers()
}

// An unanswered ARP request is repeated until three have been sent. Then the
// packets that wait for the address are dropped. The number of waiting packets is
// limited.
func TestUnansweredARP(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	w, sb, f := learned(t)
	var conn *net.UDPConn
	if err := sb.host.Do(func() (err error) {
		conn, err = net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(10, 10, 0, 3)})
		return err
	}); err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for range maxFramesPerARP + 2 {
		_, _ = conn.WriteTo([]byte("x"), &net.UDPAddr{IP: net.IPv4(10, 10, 0, 99), Port: 9})
	}
	w.nodes[0].waitDrops(DropHoldFull, 2)
	w.checkLedgers() // waiting packets are counted too
	for i := range 2 * maxPendingARP {
		_, _ = conn.WriteTo([]byte("x"), &net.UDPAddr{IP: net.IPv4(10, 10, 1, byte(i)), Port: 9})
	}
	w.nodes[0].waitDrops(DropHoldFull, 2+2*maxPendingARP-maxPendingOfSource+1)
	for asked := 0; asked < maxARPRequests; {
		a, err := encap.ParseARP(f.next(encap.EtherTypeARP)[encap.EthernetHeaderLen:])
		if err == nil && a.Target == netip.MustParseAddr("10.10.0.99") {
			asked++
		}
	}
	w.nodes[0].waitDrops(DropNoNeighbour, maxFramesPerARP+maxPendingOfSource-1)
	if st := w.nodes[0].sw.Stats().Total; st.Held != 0 {
		t.Errorf("%d packets still wait, drops %v, want all dropped as no_neighbour", st.Held, st.Drops)
	}
	w.checkLedgers()
}

// The table has a maximum size and drops the oldest entry when it is full.
func TestNeighbourTable(t *testing.T) {
	var table neighbours
	p := &plainPeer{}
	addr := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 10, byte(i >> 8), byte(i)}) }
	ago := func(i int, d time.Duration) {
		e, _ := table.peekLocked(addr(i))
		e.seen -= int64(d / time.Second)
		table.known.Add(addr(i), e)
	}
	for i := range maxNeighbours {
		table.learn(addr(i), encap.MAC{byte(i)}, p, neighbourTTL)
		ago(i, time.Minute)
	}
	table.learn(addr(0), encap.MAC{0}, p, neighbourTTL) // renews the entry
	table.learn(addr(maxNeighbours), encap.MAC{}, p, neighbourTTL)
	if n := table.known.Len(); n != maxNeighbours {
		t.Errorf("table has %d entries, want %d", n, maxNeighbours)
	}
	if _, _, ok := table.lookup(addr(1)); ok {
		t.Error("the oldest entry still exists")
	}
	for _, i := range []int{0, 5, maxNeighbours - 1} {
		if e, _, ok := table.lookup(addr(i)); !ok || e.mac != (encap.MAC{byte(i)}) {
			t.Errorf("lookup of %s: %s, %t, want its MAC address", addr(i), e.mac, ok)
		}
	}
	ago(5, neighbourTTL)
	if _, _, ok := table.lookup(addr(5)); ok {
		t.Error("entry still exists after its TTL")
	}
}

func TestSilentNeighbourIsForgotten(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const text, ask = "udp 10.0.0.2:1000 > 10.0.0.50:80", "ext: ask 10.0.0.2 > 10.0.0.50"
		r.change(withLearningVTEP)
		a := r.port("a", "10.0.0.2", PortConfig{})
		r.receive("ext", "answer 10.0.0.50 > 10.0.0.2")
		r.after(2*reachableTime).receive("ext", "answer 10.0.0.51 > 10.0.0.2") // the VTEP itself is not silent
		r.send(a, "ask 10.0.0.2 > 10.0.0.50", text, text)
		r.expect("a: answer 10.0.0.50 > 10.0.0.2", ask, "ext: "+text, "ext: "+text)
		r.after(maxARPRequests*arpInterval).expect(ask, ask)
		r.send(a, text)
		r.expect(ask)
	})
}

func TestUnresolvedPacketsAreRefused(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const ask = "ext: ask 10.0.0.2 > 10.0.0.50"
		r.change(withLearningVTEP)
		a := r.stack("a", "10.0.0.2", StackPortConfig{})
		r.send(a, times(maxFramesPerARP+1, "udp 10.0.0.2:1000 > 10.0.0.50:80")...)
		r.expect(ask, "drop hold_full 1")
		r.after(arpInterval).expect(ask)
		r.after(arpInterval).expect(ask)
		r.wantProblems()
		r.after(arpInterval).expect(append(times(maxFramesPerARP, "a: icmp/3/1 10.0.0.1 > 10.0.0.2"), "drop no_neighbour 48")...)
		r.wantProblems(directory.VTEPProblem{VTEP: ext, VNI: rigVNI})
		r.after(problemTTL).wantProblems()
	})
}

func TestLimitsOfPendingARP(t *testing.T) {
	var table neighbours
	dst := ipOf("10.1.0.0")
	accepted := func(src string, size int) (n int) {
		for range maxPendingARP {
			dst = dst.Next()
			if queued, _ := table.enqueue(dst, ipOf(src), arpFrame{frame: make([]byte, size), packets: 1}); queued {
				n++
			}
		}
		return n
	}
	equal(t, "large packets", accepted("10.0.0.2", maxPendingBytes/4), 4)
	equal(t, "cleared packets", table.clear(), 4)
	equal(t, "addresses of one source", accepted("10.0.0.2", 100), maxPendingOfSource)
	equal(t, "addresses of another source", accepted("10.0.0.3", 100), maxPendingOfSource)
}
