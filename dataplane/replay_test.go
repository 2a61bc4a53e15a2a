package dataplane_test

import (
	"encoding/binary"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// Encrypted datagrams arrive out of order, within the replay window, and are then
// all sent again from another address. Each is delivered once, and the sender's
// address does not change.
func TestReplayedTraffic(t *testing.T) {
	n := 20_000
	if tier.Soaking() {
		n = 1_000_000
	}
	w := sealed(t, 3, false)
	n1, n2, n3 := w.nodes[0], w.nodes[1], w.nodes[2]
	w.task(n1, "10.0.0.1")
	w.task(n2, "10.0.0.2")
	session, text, conn := w.session(n2, n1), w.inner("10.0.0.2", "10.0.0.1"), speaker(w.t, n2.host, n2.addr)
	delivered := func() int { return int(n1.sw.Stats().Total.PortOut.Packets) }
	before := delivered()
	recorded := make([][]byte, n)
	for block := range slices.Chunk(recorded, 4000) { // half of the replay window, because keepalives use counters too
		for i := range block {
			block[i] = w.seal(session, text)
		}
		rand.Shuffle(len(block), func(i, j int) { block[i], block[j] = block[j], block[i] })
		w.play(conn, n1, block, "delivered", delivered)
	}
	rand.Shuffle(n, func(i, j int) { recorded[i], recorded[j] = recorded[j], recorded[i] })
	w.play(speaker(w.t, n3.host, n3.addr), n1, recorded, "dropped", func() int {
		d := drops(n1.sw)
		return int(d[dataplane.DropReplayed.String()] + d[dataplane.DropUnknownSession.String()]) // the session may have ended
	})
	if at := w.session(n1, n2).Addr(); at != n2.addr {
		t.Errorf("session uses the address %v of the host that replayed datagrams", at)
	}
	if again := delivered() - before - n; again != 0 {
		t.Errorf("%d of %d datagrams were delivered twice", again, n)
	}
	checkLedger(t, n1.sw)
	t.Logf("%d datagrams delivered out of their order, none of them again", n)
}

// play sends datagrams of equal size to a node, in groups that fit its socket's
// buffer. After each group it waits until count has grown by the group's size.
func (w *sealedWorld) play(conn *net.UDPConn, to *sealedNode, datagrams [][]byte, what string, count func() int) {
	w.t.Helper()
	want := count()
	for some := range slices.Chunk(datagrams, 400) {
		for run := range slices.Chunk(some, 50) {
			sendRun(w.t, conn, to.sw, slices.Concat(run...), len(run[0]))
		}
		want += len(some)
		w.until("datagrams are "+what, func() bool { return count() >= want })
	}
}

// The number of packets that wait for a session is limited.
func TestPendingLimit(t *testing.T) {
	w := sealed(t, 2, false, func(w *sealedWorld) {
		w.nodes[1].engine.SetEpochs([]crypto.Epoch{{Tag: 7, Key: []byte("another key....!")}})
	})
	n1 := w.nodes[0]
	a := w.task(n1, "10.0.0.1")
	w.task(w.nodes[1], "10.0.0.2")
	w.until("packets find no room to wait", func() bool {
		for range 100 {
			sendDatagram(t, a, nil)
		}
		return drops(n1.sw)[dataplane.DropHoldFull.String()] > 0
	})
	if held := n1.sw.Stats().Total.Held; held > 256 {
		t.Errorf("%d packets wait, want 256 at most", held)
	}
	checkLedger(t, n1.sw)
}

// sendDatagram sends a datagram from a task to 10.0.0.2. No socket needs to receive
// it.
func sendDatagram(t *testing.T, from *lab.Host, text []byte) {
	t.Helper()
	if err := from.Do(func() error {
		conn, err := net.Dial("udp", "10.0.0.2:9")
		if err != nil {
			return err
		}
		defer conn.Close()
		_, err = conn.Write(text)
		return err
	}); err != nil {
		t.Fatal(err)
	}
}

// When a key has reached its limit and there is no new one, packets are dropped,
// not sent in plaintext.
func TestKeyLimit(t *testing.T) {
	w := sealed(t, 2, false)
	n1, n2 := w.nodes[0], w.nodes[1]
	a := w.task(n1, "10.0.0.1")
	w.task(n2, "10.0.0.2")
	session := w.session(n1, n2)
	n2.engine.SetEpochs([]crypto.Epoch{{Tag: 7, Key: []byte("another key....!")}})
	for ok := true; ok; {
		_, ok = session.Reserve(1<<62 - 1)
	}
	canary := []byte("canary that is not sealed")
	sendDatagram(t, a, canary)
	w.dropped(n1, dataplane.DropNoSession, 1)
	w.nothingClear(canary)
	checkLedger(t, n1.sw)
}

// Datagrams of two members arrive as one message. The second has the inner source
// address of the first, and is not treated as the first member's.
func TestTwoSenders(t *testing.T) {
	w := sealed(t, 3, false)
	n1, n2, n3 := w.nodes[0], w.nodes[1], w.nodes[2]
	w.task(n1, "10.0.0.1")
	w.task(n2, "10.0.0.2")
	first, second, conn := w.session(n2, n1), w.session(n3, n1), speaker(w.t, n2.host, n2.addr)
	udp := w.inner("10.0.0.2", "10.0.0.1")
	for i, texts := range [][2][]byte{{udp, udp}, {segment(0), segment(1)}} {
		before := n1.sw.Stats().Total.PortOut.Packets
		good, forged := w.seal(first, texts[0]), w.seal(second, texts[1])
		sendRun(w.t, conn, n1.sw, slices.Concat(good, forged), len(good))
		w.dropped(n1, dataplane.DropStolenSource, uint64(i+1))
		w.until("one is delivered", func() bool { return n1.sw.Stats().Total.PortOut.Packets == before+1 })
	}
	checkLedger(t, n1.sw)
}

// segment returns the plaintext of segment n of a TCP connection from 10.0.0.2 to
// 10.0.0.1.
func segment(n uint32) []byte {
	const size = 100
	from, to := netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("10.0.0.1")
	b := binary.BigEndian.AppendUint32(nil, uint32(sealedVNI)<<8|1) // with a partial checksum
	b = append(b, make([]byte, encap.EthernetHeaderLen+encap.IPv4HeaderLen+encap.TCPHeaderLen+size)...)
	encap.PutEthernet(b[4:], encap.EndpointMAC(to), encap.EndpointMAC(from), encap.EtherTypeIPv4)
	packet := encap.PutIPv4(b[4+encap.EthernetHeaderLen:], from, to, encap.ProtocolTCP, encap.TCPHeaderLen+size)
	ip, _ := encap.ParseIP(packet) // made here, so it is valid
	tcp := encap.TCP(ip.Payload())
	tcp.SetSeq(n * size)
	tcp[12] = encap.TCPHeaderLen / 4 << 4
	tcp.SetFlags(encap.TCPFlagACK)
	tcp.SetChecksum(uint16(ip.PseudoSum(len(tcp))))
	return b
}

// A valid packet in a form that no node sends is dropped.
func TestSealedForm(t *testing.T) {
	w := sealed(t, 2, false)
	n1, n2 := w.nodes[0], w.nodes[1]
	w.task(n1, "10.0.0.1")
	w.task(n2, "10.0.0.2")
	session, conn := w.session(n2, n1), speaker(w.t, n2.host, n2.addr)
	before := n1.sw.Stats().Total.PortOut.Packets
	flagged := w.inner("10.0.0.2", "10.0.0.1")
	flagged[3] |= 0x02 // docs/contributing/protocol.md section 1.1 has no such flag
	w.send(conn, n1, w.seal(session, flagged))
	w.dropped(n1, dataplane.DropBadSealed, 1)
	w.send(conn, n1, w.seal(session, append(w.inner("10.0.0.2", "10.0.0.1"), 0)))
	w.dropped(n1, dataplane.DropMalformed, 1)
	if after := n1.sw.Stats().Total.PortOut.Packets; after != before {
		t.Errorf("%d packets were delivered, want none", after-before)
	}
	checkLedger(t, n1.sw)
}

// A packet waits for a session with a node that leaves the network first, but stays
// on another one. The packet is not sent.
func TestLeftMeanwhile(t *testing.T) {
	t.Parallel()
	w := sealed(t, 2, false, func(w *sealedWorld) {
		w.nodes[1].engine.SetEpochs([]crypto.Epoch{{Tag: 7, Key: []byte("another key....!")}})
	})
	n1, n2 := w.nodes[0], w.nodes[1]
	a := w.task(n1, "10.0.0.1")
	w.task(n2, "10.0.0.2")
	other := *w.snap
	other.ID, other.VNI = "other", sealedVNI+1
	n1.sw.SetNetwork(&other)
	sendDatagram(t, a, nil)
	w.until("a packet waits", func() bool { return n1.sw.Stats().Total.Held > 0 })

	left := *w.snap
	left.Version++
	left.Identities = map[string]directory.Identity{n1.id: w.snap.Identities[n1.id]}
	n1.sw.SetNetwork(&left)
	n2.engine.SetEpochs(epoch)
	w.session(n1, n2)
	w.until("the packet is dropped", func() bool {
		d := drops(n1.sw)
		return d[dataplane.DropNoNetwork.String()]+d[dataplane.DropNoSession.String()] > 0 // too late to be sent
	})
	checkLedger(t, n1.sw)
}
