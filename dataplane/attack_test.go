package dataplane_test

import (
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// An encrypted network gets the VNI of a former plain one. Addresses learned for
// the plain network are not used, and packets that waited there are not sent.
func TestFormerlyPlain(t *testing.T) {
	t.Parallel()
	w := sealed(t, 2, false)
	n1, n2 := w.nodes[0], w.nodes[1]
	plain := func(s *directory.Snapshot) {
		s.Encrypted, s.Identities = false, nil
		s.StaticVTEPs = []directory.StaticVTEP{{Name: "n2", VTEP: n2.addr, Learn: true}}
	}
	was := w.snap
	w.publish(plain)
	a := w.task(n1, "10.0.0.1")
	w.publish(n2.claim(netip.MustParseAddr("10.0.0.2")))
	b := w.lab.Host("b")
	plug(t, n2.sw, b, "eth0", w.snap, netip.MustParseAddr("10.0.0.2"))
	// A plain frame from an address that n1 does not know, as of a new task.
	early := frame{vni: sealedVNI, from: netip.MustParseAddr("10.0.0.7"), to: netip.MustParseAddr("10.0.0.1")}
	w.send(speaker(w.t, n2.host, n2.addr), n1, early.marshal())
	w.until("the frame is delivered", func() bool { return n1.sw.Stats().Total.PortOut.Packets > 0 })
	// A packet that waits for an ARP answer.
	_ = ping(t, a, "10.0.0.8", lab.Ping{}, 100*time.Millisecond)

	w.publish(func(s *directory.Snapshot) {
		s.Encrypted, s.Identities, s.StaticVTEPs = true, was.Identities, nil
	})
	w.wire = n1.host.Wire("eth0") // capture from now on
	_ = ping(t, a, "10.0.0.7", lab.Ping{}, 300*time.Millisecond)
	if err := ping(t, a, "10.0.0.2", lab.Ping{}, testTimeout); err != nil {
		t.Error(err)
	}
	w.until("nothing waits", func() bool { return n1.sw.Stats().Total.Held == 0 })
	w.nothingClear([]byte("no canary"))
	checkLedger(t, n1.sw)
}

// A member encrypts random data. Each packet is delivered or counted as dropped,
// and the node keeps working.
func TestEncryptedRandomData(t *testing.T) {
	t.Parallel()
	w := sealed(t, 2, false)
	n1, n2 := w.nodes[0], w.nodes[1]
	a := w.task(n1, "10.0.0.1")
	w.task(n2, "10.0.0.2")
	s := w.session(n2, n1)
	conn := speaker(w.t, n2.host, n2.addr)
	rng := rand.New(rand.NewPCG(1, 2))
	good := w.inner("10.0.0.2", "10.0.0.1")
	n := 4000
	for i := range n {
		var text []byte
		switch i % 4 {
		case 0:
			text = make([]byte, rng.IntN(100))
			for j := range text {
				text[j] = byte(rng.Uint32())
			}
		case 1:
			text = append([]byte(nil), good[:rng.IntN(len(good)+1)]...)
		default:
			text = append([]byte(nil), good...)
			for range 1 + rng.IntN(4) {
				text[rng.IntN(len(text))] ^= 1 << rng.IntN(8)
			}
			if i%8 == 3 {
				text[3] |= 1
			}
		}
		w.send(conn, n1, w.seal(s, text))
		if i%50 == 0 {
			time.Sleep(time.Millisecond)
		}
	}
	if err := ping(t, a, "10.0.0.2", lab.Ping{}, testTimeout); err != nil {
		t.Error(err)
	}
	w.until("nothing waits", func() bool { return n1.sw.Stats().Total.Held == 0 })
	checkLedger(t, n1.sw)
	t.Log(drops(n1.sw))
}

// A member sends more datagrams at once than ovnd does. They arrive as one message;
// some have an unknown session index and one is damaged.
func TestLargeBatch(t *testing.T) {
	const n, damaged, strange = 120, 7, 10
	w := sealed(t, 2, false)
	n1, n2 := w.nodes[0], w.nodes[1]
	w.task(n1, "10.0.0.1")
	w.task(n2, "10.0.0.2")
	var all []byte
	for i := range n {
		b := w.sealBy(n2, n1, "10.0.0.2", "10.0.0.1")
		switch {
		case i == damaged:
			b[len(b)-1] ^= 1
		case i >= n-strange:
			b[3] ^= 1 // changes the session's index
		}
		all = append(all, b...)
	}
	before := n1.sw.Stats().Total.PortOut.Packets
	sendRun(w.t, speaker(w.t, n2.host, n2.addr), n1.sw, all, len(all)/n)
	w.until("the others are delivered", func() bool {
		return n1.sw.Stats().Total.PortOut.Packets == before+n-1-strange
	})
	w.dropped(n1, dataplane.DropBadSealed, 1)
	w.dropped(n1, dataplane.DropUnknownSession, strange)
	checkLedger(t, n1.sw)
}

// sendRun sends consecutive datagrams of size bytes each with one system call.
func sendRun(t *testing.T, conn *net.UDPConn, to *dataplane.Switch, datagrams []byte, size int) {
	t.Helper()
	segment := binary.NativeEndian.AppendUint64(nil, uint64(unix.CmsgLen(2)))
	segment = binary.NativeEndian.AppendUint32(segment, unix.IPPROTO_UDP)
	segment = binary.NativeEndian.AppendUint32(segment, unix.UDP_SEGMENT)
	segment = binary.NativeEndian.AppendUint64(segment, uint64(size))
	if _, _, err := conn.WriteMsgUDPAddrPort(datagrams, segment, to.UnderlayAddr()); err != nil {
		t.Fatal(err)
	}
}

// inner returns the plaintext of a sealed datagram: the shim and a UDP packet.
func (w *sealedWorld) inner(src, dst string) []byte {
	vx := frame{vni: sealedVNI, from: netip.MustParseAddr(src), to: netip.MustParseAddr(dst), payload: []byte("payload")}.marshal()
	b := binary.BigEndian.AppendUint32(nil, uint32(sealedVNI)<<8)
	return append(b, vx[encap.VXLANHeaderLen:]...)
}

// A member sends with a session of another cipher policy than the network's.
func TestOtherPolicy(t *testing.T) {
	w := sealed(t, 2, false)
	n1, n2 := w.nodes[0], w.nodes[1]
	w.task(n1, "10.0.0.1")
	w.task(n2, "10.0.0.2")
	n2.engine.SetPeers([]crypto.PeerInfo{{
		NodeID: n1.id, Static: n1.identity.Statement().Static, Addr: n1.addr,
		Policies: []crypto.Policy{crypto.OnlyChaCha20Poly1305},
	}})
	var s *crypto.Session
	w.until("a session under another policy", func() bool {
		s = n2.engine.Peer(n1.id, crypto.OnlyChaCha20Poly1305).Sending()
		return s != nil
	})
	b := w.seal(s, w.inner("10.0.0.2", "10.0.0.1"))
	before := n1.sw.Stats().Total.PortOut.Packets
	w.send(speaker(w.t, n2.host, n2.addr), n1, b)
	w.dropped(n1, dataplane.DropForeignNode, 1)
	if after := n1.sw.Stats().Total.PortOut.Packets; after != before {
		t.Error("packet was delivered, want it dropped")
	}
	checkLedger(t, n1.sw)
}

// Packets from unknown addresses wait for gossip. Those of one member do not take
// the room of another member's.
func TestUnknownSourceShare(t *testing.T) {
	w := sealed(t, 3, false)
	n1, n2, n3 := w.nodes[0], w.nodes[1], w.nodes[2]
	w.task(n1, "10.0.0.1")
	w.task(n2, "10.0.0.2")
	conn2, conn3 := speaker(w.t, n2.host, n2.addr), speaker(w.t, n3.host, n3.addr)
	late := w.sealBy(n3, n1, "10.0.0.30", "10.0.0.1")
	for range 200 {
		w.send(conn2, n1, w.sealBy(n2, n1, "10.0.0.77", "10.0.0.1"))
	}
	w.dropped(n1, dataplane.DropHoldFull, 1)
	before := n1.sw.Stats().Total.PortOut.Packets
	held := n1.sw.Stats().Total.Held
	w.send(conn3, n1, late)
	w.until("the packet is held", func() bool { return n1.sw.Stats().Total.Held > held })
	w.publish(n3.claim(netip.MustParseAddr("10.0.0.30")))
	w.until("the packet is delivered", func() bool { return n1.sw.Stats().Total.PortOut.Packets == before+1 })
	checkLedger(t, n1.sw)
}

// A plain and an encrypted network have the same VNI. The second one is refused, in
// either order. The encrypted network neither sends nor accepts plaintext.
func TestOneVNI(t *testing.T) {
	t.Parallel()
	for _, first := range []bool{false, true} {
		w := sealed(t, 2, false)
		n1, n2 := w.nodes[0], w.nodes[1]
		plain := network("plain", sealedVNI, false)
		plain.Peers[n1.addr], plain.Peers[n2.addr] = n1.id, n2.id
		if first {
			for _, n := range w.nodes {
				n.sw.RemoveNetwork(w.snap.ID)
				n.sw.SetNetwork(plain)
			}
			w.publish(func(*directory.Snapshot) {})
		}
		a := w.task(n1, "10.0.0.1")
		w.task(n2, "10.0.0.2")
		for _, n := range w.nodes {
			n.sw.SetNetwork(plain)
		}
		wait := testTimeout
		if first { // there is no answer
			wait = time.Second
		}
		if err := ping(t, a, "10.0.0.2", lab.Ping{}, wait); first == (err == nil) {
			t.Errorf("plain network first: %v; ping: %v", first, err)
		}
		w.nothingClear([]byte("no canary"))
		before := n1.sw.Stats().Total.PortOut.Packets
		open := frame{vni: sealedVNI, from: netip.MustParseAddr("10.0.0.2"), to: netip.MustParseAddr("10.0.0.1")}
		w.send(speaker(w.t, n2.host, n2.addr), n1, open.marshal())
		why := dataplane.DropClearText
		if first {
			why = dataplane.DropNoEndpoint // of the plain network
		}
		w.dropped(n1, why, 1)
		if n1.sw.Stats().Total.PortOut.Packets != before {
			t.Error("packet was delivered, want it dropped")
		}
		for _, n := range w.nodes {
			checkLedger(t, n.sw)
		}
	}
}

// A task sends packets that the network's MTU allows but that do not fit into a
// datagram.
func TestLargestPacket(t *testing.T) {
	w := sealed(t, 2, false, func(w *sealedWorld) { w.snap.MTU = encap.MaxMTU })
	a := w.task(w.nodes[0], "10.0.0.1")
	w.task(w.nodes[1], "10.0.0.2")
	for _, size := range []int{0, encap.MaxMTU, 0} {
		if err := ping(t, a, "10.0.0.2", lab.Ping{Size: size, DF: true}, testTimeout); size == 0 && err != nil || size > 0 && !errors.Is(err, unix.EMSGSIZE) {
			t.Errorf("ping of %d bytes: %v, want EMSGSIZE for the large one only", size, err)
		}
	}
}
