package wire

import (
	"bytes"
	"crypto/ed25519"
	"crypto/tls"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/udp/sendq"
)

// patience is the time limit for conditions.
const patience = 20 * time.Second

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func certificateOf(t *testing.T, first byte) *tls.Certificate {
	cert, err := Certificate(ed25519.NewKeyFromSeed(count(first, ed25519.SeedSize)))
	if err != nil {
		t.Fatal(err)
	}
	return cert
}

// handshake connects the example's guest to a manager that has the key from a seed.
func handshake(t *testing.T, managerSeed byte) (guest, manager *tls.Conn, guestErr, managerErr error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	near, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	far, _ := l.Accept()
	t.Cleanup(func() { near.Close(); far.Close() })
	token, cert := exampleToken(), certificateOf(t, managerSeed)
	guest = tls.Client(near, ClientTLS(token.InvitationID(), token.Pin, certificateOf(t, 0x40)))
	manager = tls.Server(far, ServerTLS(func(string) *tls.Certificate { return cert }))
	var both sync.WaitGroup
	both.Go(func() { managerErr = manager.Handshake() })
	guestErr = guest.Handshake()
	both.Wait()
	return guest, manager, guestErr, managerErr
}

func TestImpostorLearnsNothing(t *testing.T) {
	_, manager, guestErr, managerErr := handshake(t, 0x21)
	if !errors.Is(guestErr, ErrWrongManager) || managerErr == nil || len(manager.ConnectionState().PeerCertificates) > 0 {
		t.Errorf("guest: %v; manager: %v, with %d certificates", guestErr, managerErr, len(manager.ConnectionState().PeerCertificates))
	}
}

// An end is one end of a link, which collects the payload of what arrives.
type end struct {
	*Link
	counters Counters
	udp      *net.UDPConn

	mu      sync.Mutex
	payload []byte
	frames  int
}

func (e *end) deliver(frame []byte, _ int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.payload = append(e.payload, frame[pkt.MetaLen+40:]...)
	e.frames++
}

func (e *end) take(t *testing.T, n int) (payload []byte, frames int) {
	t.Helper()
	eventually.Within(patience).True(t, "the payload arrives", func() bool { e.mu.Lock(); defer e.mu.Unlock(); return len(e.payload) >= n })
	e.mu.Lock()
	defer e.mu.Unlock()
	payload, frames, e.payload, e.frames = e.payload, e.frames, nil, 0
	return payload, frames
}

func newPair(t *testing.T, budget *sendq.Budget) (guest, manager *end) {
	near, far, err1, err2 := handshake(t, 0x20)
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	guest, manager = new(end), new(end)
	guest.Link = New(Config{Conn: near, Deliver: guest.deliver, Counters: &guest.counters})
	manager.Link = New(Config{Conn: far, Manager: true, Deliver: manager.deliver, Counters: &manager.counters, Budget: budget})
	t.Cleanup(guest.Close)
	t.Cleanup(manager.Close)
	return guest, manager
}

func listenUDP(t *testing.T) *net.UDPConn {
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

func (e *end) useUDP(t *testing.T, conn *net.UDPConn, aes bool) {
	socket, err := NewSocket(conn, &e.counters)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(socket.Close)
	e.udp = conn
	if err := e.UseUDP(socket, 7, aes); err != nil {
		t.Fatal(err)
	}
}

func dialUDP(t *testing.T, to *net.UDPConn) *net.UDPConn {
	conn, err := net.DialUDP("udp", nil, to.LocalAddr().(*net.UDPAddr))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

// tcpFrame returns a super-packet as a TUN device makes it.
func tcpFrame(payload []byte, segment int) []byte {
	frame := make([]byte, pkt.MetaLen+40, pkt.MetaLen+40+len(payload))
	pkt.Meta{Flags: pkt.NeedsChecksum, GSO: pkt.GSOTCPv4, GSOSize: uint16(segment), CsumStart: 20, CsumOffset: 16}.Put(frame)
	b := frame[pkt.MetaLen:]
	copy(b, []byte{0x45, 0, 0, 0, 0, 0, 0x40, 0, 64, encap.ProtocolTCP, 0, 0, 10, 0, 0, 2, 10, 0, 0, 3})
	binary.BigEndian.PutUint16(b[2:], uint16(40+len(payload)))
	encap.IPv4(b).UpdateChecksum()
	b[32], b[33] = 5<<4, 0x10
	return append(frame, payload...)
}

// exchange sends packets of many sizes both ways, and checks bytes and counters.
func exchange(t *testing.T, guest, manager *end) {
	for _, c := range [][2]int{{1, 1360}, {1360, 1360}, {1361, 1360}, {65000, 1360}, {200, 1}, {9000, 8950}, {65495, 65495}} {
		for _, way := range [][2]*end{{guest, manager}, {manager, guest}} {
			want := count(byte(c[0]), c[0])
			way[0].Send([][]byte{tcpFrame(want, c[1])})
			got, frames := way[1].take(t, len(want))
			if packets := (c[0] + c[1] - 1) / c[1]; !bytes.Equal(got, want) || packets > 8 && frames > packets/8 && offloads(way[0]) {
				t.Fatalf("%d bytes in segments of %d: %d bytes arrive in %d frames", c[0], c[1], len(got), frames)
			}
		}
	}
	eventually.Within(patience).True(t, "sent = received", func() bool {
		g, m := guest.counters.Stats(), manager.counters.Stats()
		return g.TxPackets == m.RxPackets && g.TxBytes == m.RxBytes && m.TxPackets == g.RxPackets && len(g.Drops)+len(m.Drops) == 0
	})
}

// offloads reports whether an end's packets arrive in runs, so that they can be joined.
func offloads(e *end) bool { return e.udp == nil }

func TestPacketsOverTLS(t *testing.T) {
	guest, manager := newPair(t, nil)
	go guest.Read()
	go manager.Read()
	exchange(t, guest, manager)
	guest.Ping()
	eventually.Within(patience).True(t, "a pong", func() bool { return guest.RoundTrip() > 0 })
}

func TestPacketsOverUDP(t *testing.T) {
	for _, aes := range []bool{false, true} {
		guest, manager := newPair(t, nil)
		manager.useUDP(t, listenUDP(t), aes)
		guest.useUDP(t, dialUDP(t, manager.udp), aes)
		eventually.Within(patience).True(t, "both ends use UDP", func() bool { return guest.UDP() && manager.UDP() })
		// Nobody reads the TLS connection yet.
		guest.Send([][]byte{tcpFrame(count(0, 5000), 1360)})
		manager.take(t, 5000)
		manager.Send([][]byte{tcpFrame(count(0, 5000), 1360)})
		guest.take(t, 5000)
		go guest.Read()
		go manager.Read()
		exchange(t, guest, manager)

		// Once no probe has passed for a while, packets take the connection.
		manager.path.Load().socket.Close()
		for _, e := range []*end{guest, manager} {
			e.path.Load().lastProof.Add(-2 * pathLifetime)
		}
		guest.Send([][]byte{tcpFrame(count(0, 5000), 1360)})
		manager.take(t, 5000)
		manager.Send([][]byte{tcpFrame(count(0, 5000), 1360)})
		guest.take(t, 5000)
	}
}

func TestFragmentsStayInOrder(t *testing.T) {
	guest, manager := newPair(t, nil)
	manager.useUDP(t, listenUDP(t), true)
	guest.useUDP(t, dialUDP(t, manager.udp), true)
	eventually.Within(patience).True(t, "UDP passes", manager.UDP)
	whole := make([]byte, 20+2000)
	encap.PutIPv4(whole, netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("10.0.0.3"), encap.ProtocolUDP, 2000)
	whole[6] = 0 // it may be fragmented
	copy(whole[20:], count(0, 2000))
	var want []byte
	for fragment := range encap.IPv4(whole).Fragments(make([]byte, 1450), 1450) {
		want = append(want, fragment[40:]...)
		manager.Send([][]byte{append(make([]byte, pkt.MetaLen), fragment...)})
	}
	manager.Send([][]byte{tcpFrame(count(0, 1), 1360)})
	if got, _ := guest.take(t, 1); len(got) != 1 { // nobody reads the TLS connection yet
		t.Fatal("the last fragment has overtaken the first")
	}
	go guest.Read()
	if got, _ := guest.take(t, len(want)); !bytes.Equal(got, want) {
		t.Error("the fragments differ")
	}
}

// A guest has the keys, so it can seal probes with a forged source. The cookie keeps the manager from
// sending packets there.
func TestManagerSendsOnlyWhereAnAckWasRead(t *testing.T) {
	guest, manager := newPair(t, nil)
	manager.useUDP(t, listenUDP(t), true)
	guest.useUDP(t, dialUDP(t, manager.udp), true)
	eventually.Within(patience).True(t, "UDP passes", manager.UDP)
	own, p := *manager.path.Load().to.Load(), guest.path.Load()

	victim := dialUDP(t, manager.udp)
	probe := make([]byte, MTU+overhead)
	binary.BigEndian.PutUint64(probe[12:], p.cookie.Load())
	p.seal(datagramProbe, probe, len(probe))
	victim.Write(probe)
	victim.SetReadDeadline(time.Now().Add(20 * time.Second))
	if n, err := victim.Read(make([]byte, 2000)); err != nil || n > len(probe) {
		t.Fatalf("the ack has %d bytes: %v", n, err)
	}
	if to := *manager.path.Load().to.Load(); to != own {
		t.Errorf("the manager sends to %s, want %s", to, own)
	}

	victim.Write(probe)
	probe[100] ^= 1
	victim.Write(probe)
	victim.Write([]byte("short"))
	eventually.Within(patience).True(t, "the drops are counted", func() bool {
		drops := manager.counters.Stats().Drops
		return drops["guest_replayed"] == 1 && drops["guest_bad_sealed"] == 2
	})
}

// A guest that forges the source of its probes gets few acks sent there.
func TestAcksToAnUnverifiedAddressAreLimited(t *testing.T) {
	const probes = 50
	guest, manager := newPair(t, nil)
	manager.useUDP(t, listenUDP(t), true)
	guest.useUDP(t, dialUDP(t, manager.udp), true)
	eventually.Within(patience).True(t, "UDP passes", manager.UDP)
	victim, p := dialUDP(t, manager.udp), manager.path.Load()
	for range probes {
		probe := make([]byte, MTU+overhead)
		guest.path.Load().seal(datagramProbe, probe, len(probe))
		victim.Write(probe)
	}
	eventually.Within(patience).True(t, "most probes are dropped", func() bool { return manager.counters.Stats().Drops["guest_unverified"] >= probes/2 })

	// The guest's own address is verified, also after a pause, when its probes have no cookie.
	guest.path.Load().lastProof.Store(never)
	p.unverified.SetBurst(0)
	guest.path.Load().probe(guest.now())
	eventually.Within(patience).True(t, "UDP passes again", guest.UDP)
}

func TestGuestThatDoesNotRead(t *testing.T) {
	const frames, perFrame = 600, 48
	_, manager := newPair(t, sendq.NewBudget(4*sendq.ChunkLen))
	frame := tcpFrame(make([]byte, perFrame*1350), 1350)
	for range frames {
		manager.Send([][]byte{frame})
	}
	manager.Close()
	s := manager.counters.Stats()
	if s.Drops["guest_queue_full"] == 0 || s.TxPackets+s.Drops["guest_queue_full"]+s.Drops["guest_disconnected"] != frames*perFrame || s.Drops["guest_disconnected"] > 5*perFrame { // the budget, and the link's first chunk
		t.Errorf("of %d packets: %+v", frames*perFrame, s)
	}
}

// Packets that are still too old after CoDel's first drop expire, and are counted.
func TestOldPacketsExpire(t *testing.T) {
	l := &Link{cfg: Config{Counters: new(Counters)}, born: time.Now()}
	for range 6 {
		c, _ := l.queue.frames.Tail(sendq.ChunkLen, 0)
		c.Frames, c.Packets = c.Frames[:sendq.ChunkLen], 1
	}
	var c *sendq.Chunk
	for range 3 {
		l.born = l.born.Add(-time.Second)
		c = l.nextChunk(c)
	}
	if drops := l.cfg.Counters.Stats().Drops; drops["guest_queue_full"] != 3 || !l.queue.frames.Empty() {
		t.Errorf("drops: %v; want 3, and an empty queue", drops)
	}
}

// TestVectors holds docs/contributing/protocol.md against the code.
func TestVectors(t *testing.T) {
	page, err := os.ReadFile("../../../docs/contributing/protocol.md")
	if err != nil {
		t.Fatal(err)
	}
	_, manager, _, _ := handshake(t, 0x20)
	invitationID, key, _ := Identify(manager.ConnectionState())
	token := exampleToken()
	vectors := []string{token.Encode(), hex.EncodeToString(token.Pin[:]), invitationID + serverSuffix, KeyID(invitationID, key)}
	for _, aes := range []bool{false, true} {
		p, err := newPath(&Link{born: time.Now()}, count(0, 64), 7, aes)
		if err != nil {
			t.Fatal(err)
		}
		p.counter.Store(5)
		d := slices.Concat(make([]byte, 12), []byte("ovnd"), make([]byte, 16))
		p.seal(datagramPacket, d, len(d))
		vectors = append(vectors, hex.EncodeToString(d))
	}
	for _, v := range vectors {
		if !strings.Contains(string(page), v) {
			t.Errorf("docs/contributing/protocol.md lacks %s", v)
		}
	}
}

// checkedLink returns a manager's end without a connection, which fails for frames that a switch could not take.
func checkedLink(t *testing.T) *Link {
	return New(Config{Manager: true, Counters: new(Counters), Deliver: func(frame []byte, packets int) {
		Addrs(frame)
		if _, _, ok := planOf(frame); !ok || packets < 1 {
			t.Fatalf("delivered %x as %d packets", frame, packets)
		}
	}})
}

func wirePackets(segment int) (run []byte, size int) {
	plan, _, _ := planOf(tcpFrame(count(0, 3*segment-1), segment))
	run = make([]byte, bufferLen)
	return run[:plan.Put(run, nil, 0, 0, plan.Count())], plan.Len()
}

func FuzzFrame(f *testing.F) {
	run, size := wirePackets(4)
	f.Add(byte(framePackets), append(binary.BigEndian.AppendUint16(nil, uint16(size)), run...))
	f.Add(byte(frameMessage), []byte(`{"id":1,"attach":{"endpoint":"a","network":"n","names":["x"]}}`))
	f.Add(byte(frameMessage), []byte(`{"hello":{"secret":"AAAA","endpoints":["a"]}}`))
	f.Add(byte(frameBarrier), make([]byte, barrierLen))
	f.Fuzz(func(t *testing.T, kind byte, payload []byte) {
		if kind == framePing {
			return // it is answered
		}
		r := bytes.NewReader(payload)
		_, err := checkedLink(t).readFrame(r, [frameHeaderLen]byte(appendHeader(nil, kind, len(payload))))
		if err == nil && r.Len() > 0 || err != nil && !errors.Is(err, ErrProtocol) {
			t.Fatalf("error %v, with %d bytes left", err, r.Len())
		}
	})
}

// FuzzDatagrams sends any bytes, as a stranger can, and then the same bytes sealed, as a guest can.
func FuzzDatagrams(f *testing.F) {
	run, size := wirePackets(4)
	f.Add(run, uint16(size))
	f.Add([]byte{1, 0, 0, 7}, uint16(0))
	r := newReceiver()
	f.Fuzz(func(t *testing.T, b []byte, size uint16) {
		l := checkedLink(t)
		guest, _ := newPath(&Link{born: time.Now()}, count(0, 64), 7, true)
		manager, _ := newPath(l, count(0, 64), 7, true)
		s := &Socket{counters: l.cfg.Counters, keys: map[uint32]*keys{7: manager.keys.Load()}}
		s.handle(r, slices.Clone(b), int(size), netip.AddrPort{})
		r.flush()
		if l.cfg.Counters.Stats().RxPackets > 0 {
			t.Fatal("a stranger's packet was delivered")
		}
		l.cfg.Counters = new(Counters)
		var sealed []byte
		sent, each := uint64(0), max(1, int(size))
		for packet := range slices.Chunk(b, each) {
			sealed = slices.Concat(sealed, make([]byte, 12), packet, make([]byte, 16))
			sent++
		}
		if sent == 0 {
			return
		}
		guest.seal(datagramPacket, sealed, each+overhead)
		s.handle(r, sealed, each+overhead, netip.AddrPort{})
		r.flush()
		if got := l.cfg.Counters.Stats(); got.RxPackets+got.Drops["guest_malformed"] != sent {
			t.Fatalf("of %d packets: %+v", sent, got)
		}
	})
}

// TestBatchKeepsLinksApart: consecutive segments of a flow are joined across runs, but not across links.
func TestBatchKeepsLinksApart(t *testing.T) {
	run, size := wirePackets(4)
	for _, indexes := range [][]uint32{{7, 7}, {7, 8}} {
		s, r := &Socket{counters: new(Counters), keys: make(map[uint32]*keys)}, newReceiver()
		ends, guests := make(map[uint32]*end), make(map[uint32]*path)
		for i, index := range indexes {
			if ends[index] == nil {
				e := new(end)
				e.Link = New(Config{Manager: true, Deliver: e.deliver, Counters: &e.counters})
				ends[index] = e
				p, _ := newPath(e.Link, count(0, 64), index, true)
				s.add(p.keys.Load())
				guests[index], _ = newPath(&Link{born: time.Now()}, count(0, 64), index, true)
			}
			sealed := slices.Concat(make([]byte, 12), run[i*size:][:size], make([]byte, 16))
			guests[index].seal(datagramPacket, sealed, len(sealed))
			s.handle(r, sealed, len(sealed), netip.AddrPort{})
		}
		r.flush()
		for index, e := range ends {
			if want := 8 / len(ends); e.frames != 1 || len(e.payload) != want {
				t.Errorf("runs of %v: link %d got %d bytes in %d frames, want %d in one", indexes, index, len(e.payload), e.frames, want)
			}
		}
	}
}

// Held packets leave together and in order, also beyond the limits of a batch.
func TestHoldAndRelease(t *testing.T) {
	guest, manager := newPair(t, nil)
	manager.useUDP(t, listenUDP(t), true)
	guest.useUDP(t, dialUDP(t, manager.udp), true)
	eventually.Within(patience).True(t, "UDP passes", guest.UDP)
	var want []byte
	for i := range 3 * maxBatchRuns {
		payload := count(byte(i), []int{100, 100, 7, 100, 3000, 1360}[i%6])
		want = append(want, payload...)
		if release := guest.Hold(tcpFrame(payload, 1360)); release != (i == 0) {
			t.Fatalf("frame %d: Hold returns %v", i, release)
		}
		if sent := guest.counters.Stats().TxPackets; i < maxBatchRuns && sent > 0 {
			t.Fatalf("frame %d: %d packets have left before the batch is full", i, sent)
		}
	}
	guest.Release()
	if got, _ := manager.take(t, len(want)); !bytes.Equal(got, want) {
		t.Error("the payload differs")
	}
	before := guest.counters.Stats().TxPackets
	guest.Hold(tcpFrame(count(0, 1), 1360))
	guest.Close()
	if s := guest.counters.Stats(); s.TxPackets != before+1 {
		t.Errorf("a packet that was held at the close: %+v, want %d sent", s, before+1)
	}
}
