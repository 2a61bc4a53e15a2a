package stacklink

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A directStream is a connection between near hosts, whose client has begun direct writes.
type directStream struct {
	t              *testing.T
	a, b           *host
	ep             *budgeted // of the client
	client, server *gonet.TCPConn
	random         *rand.ChaCha8
}

func newDirectStream(t *testing.T, addrA, addrB string) *directStream {
	s := &directStream{t: t, random: rand.NewChaCha8([32]byte{})}
	s.a, s.b = hostsWithDelay(t, addrA, addrB, 0)
	at, protocol := ToFull(netip.AddrPortFrom(s.b.addr, 80)), ProtocolOf(s.b.addr)
	l := must(gonet.ListenTCP(s.b.stack, at, protocol))
	defer l.Close()
	queue := new(waiter.Queue)
	ep, _ := s.a.stack.NewEndpoint(tcp.ProtocolNumber, protocol, queue)
	s.ep = Budgeted(s.a.link, ep, queue).(*budgeted)
	t.Cleanup(s.ep.Abort)
	_ = ep.Connect(at)
	s.client, s.server = gonet.NewTCPConn(queue, s.ep), must(l.Accept()).(*gonet.TCPConn)
	s.client.SetDeadline(time.Now().Add(2 * testTimeout))
	s.server.SetDeadline(time.Now().Add(2 * testTimeout))
	s.beginDirect()
	return s
}

// beginDirect sends data until a write has been direct, and waits for the peer's ACK.
func (s *directStream) beginDirect() {
	s.t.Helper()
	eventually.Within(testTimeout).True(s.t, "a direct write", func() bool {
		s.expect(s.write(64 << 10))
		eventually.Within(testTimeout).True(s.t, "an ACK of all data", func() bool { return IsIdle(s.ep) })
		return s.state().active
	})
}

func (s *directStream) state() (d directState) {
	if sender := s.a.link.senders.of(Unwrap(s.ep)); sender != nil {
		sender.mu.Lock()
		defer sender.mu.Unlock()
		d = sender.direct
	}
	return d
}

func (s *directStream) data(size int) []byte {
	data := make([]byte, size)
	s.random.Read(data)
	return data
}

func (s *directStream) write(size int) []byte {
	s.t.Helper()
	data := s.data(size)
	if _, err := s.client.Write(data); err != nil {
		s.t.Fatalf("write of %d bytes: %v", size, err)
	}
	return data
}

func (s *directStream) expect(data []byte) {
	s.t.Helper()
	got := make([]byte, len(data))
	if n, err := io.ReadFull(s.server, got); err != nil || !bytes.Equal(got, data) {
		s.t.Fatalf("the server has %d of %d bytes, or wrong ones: %v", n, len(data), err)
	}
}

func (s *directStream) expectEnd() {
	s.t.Helper()
	if n, err := s.server.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		s.t.Fatalf("after its data the server reads %d bytes, %v; want the end", n, err)
	}
}

// writeIntoOutage writes direct data that is lost until end is called.
func (s *directStream) writeIntoOutage() (data []byte, end func()) {
	s.t.Helper()
	var hasLost, isOver atomic.Bool
	s.a.drop.Store(new(func(segment encap.TCP) bool {
		if len(segment.Payload()) > 0 {
			hasLost.Store(true)
		}
		return !isOver.Load()
	}))
	data = s.write(leastDirectWrite)
	if !s.state().unacked {
		s.t.Fatal("the write was not direct")
	}
	eventually.Within(testTimeout).True(s.t, "a loss", hasLost.Load)
	return data, func() { isOver.Store(true) }
}

// Writes of all sizes alternate between gVisor and the sender, while data flows back and both directions lose packets.
func TestDirectWritesArriveWhole(t *testing.T) {
	for name, c := range map[string]struct {
		a, b      string
		dropEvery int
	}{"IPv4": {"10.0.0.1", "10.0.0.2", 0}, "IPv6": {"fd00::1", "fd00::2", 0}, "loss": {"10.0.0.1", "10.0.0.2", 211}} {
		t.Run(name, func(t *testing.T) {
			s := newDirectStream(t, c.a, c.b)
			if c.dropEvery > 0 {
				s.a.dropEvery(c.dropEvery)
				s.b.dropEvery(c.dropEvery)
			}
			data := s.data(4 << 20)
			var copies sync.WaitGroup
			defer copies.Wait()
			copies.Go(func() {
				sizes := rand.New(s.random)
				for rest := data; len(rest) > 0; {
					n := min(1+sizes.IntN(1<<sizes.IntN(20)), len(rest))
					s.client.Write(rest[:n])
					rest = rest[n:]
				}
				s.client.CloseWrite()
			})
			copies.Go(func() {
				io.Copy(s.server, s.server)
				s.server.CloseWrite()
			})
			if got, err := io.ReadAll(s.client); err != nil || !bytes.Equal(got, data) {
				t.Fatalf("the echo has %d of %d bytes, or wrong ones: %v", len(got), len(data), err)
			}
		})
	}
}

func TestDirectDataBypassesGVisor(t *testing.T) {
	s := newDirectStream(t, "10.0.0.1", "10.0.0.2")
	before := s.a.stack.Stats().TCP.SegmentsSent.Value()
	for range 20 {
		s.expect(s.write(100 << 10))
	}
	if n := s.a.stack.Stats().TCP.SegmentsSent.Value() - before; n > 0 {
		t.Errorf("gVisor has sent %d segments", n)
	}
	eventually.Within(testTimeout).True(t, "an ACK of all data", func() bool { return IsIdle(s.ep) })
	s.expect(s.write(10))
	if s.state().active {
		t.Error("a small write on an idle connection was direct")
	}
}

// The outage outlasts the probes of a tail loss, so only the sender's timeout can end it. The FIN waits behind the data.
func TestDirectDataSurvivesOutage(t *testing.T) {
	s := newDirectStream(t, "10.0.0.1", "10.0.0.2")
	data, endOutage := s.writeIntoOutage()
	data = append(data, s.write(10)...)
	if status := StatusOf(s.ep); status.Unacked != len(data) || !status.InFlight || IsIdle(s.ep) {
		t.Errorf("with %d bytes in flight the status is %+v", len(data), status)
	}
	s.client.Close()
	eventually.Within(testTimeout).True(t, "two timeouts", func() bool { return s.state().timeouts >= 2 })
	endOutage()
	s.expect(data)
	s.expectEnd()
}

// A program may write as much as fits the send buffer before its peer reads.
func TestClosedWindowEndsDirectWrites(t *testing.T) {
	s := newDirectStream(t, "10.0.0.1", "10.0.0.2")
	var data []byte
	for s.state().active {
		data = append(data, s.write(leastDirectWrite)...)
	}
	data = append(data, s.write(leastDirectBuffer)...)
	s.expect(data)
	s.beginDirect()
}

// gVisor gets the ICMP error, but has no data that it could send in smaller segments.
func TestDirectDataFollowsPathMTU(t *testing.T) {
	const mtu = 1000
	s := newDirectStream(t, "10.0.0.1", "10.0.0.2")
	s.a.drop.Store(new(func(segment encap.TCP) bool {
		if encap.IPv4HeaderLen+len(segment) <= mtu {
			return false
		}
		packet := encap.PutIPv4(make([]byte, testMTU), s.a.addr, s.b.addr, encap.ProtocolTCP, len(segment))
		copy(packet.Payload(), segment)
		frame := make([]byte, pkt.MetaLen+mtu)
		n := encap.PutFragNeeded(frame[pkt.MetaLen:], must(encap.ParseIP(packet)), mtu, s.b.addr)
		s.a.link.Deliver(frame[:pkt.MetaLen+n], 1)
		return true
	}))
	s.expect(s.write(leastDirectWrite))
	s.expect(s.write(100 << 10))
}

func TestLostDirectDataResets(t *testing.T) {
	s := newDirectStream(t, "10.0.0.1", "10.0.0.2")
	s.writeIntoOutage()
	s.a.link.senders.removeAll()
	eventually.Within(testTimeout).True(t, "the connection's failure", func() bool { return StatusOf(s.ep).Failed })
}

// forge returns a function that passes the client a changed copy of the server's latest ACK, with a payload.
func (s *directStream) forge() func(payload string, change func(header.TCP)) {
	var last atomic.Pointer[encap.TCP]
	s.b.drop.Store(new(func(segment encap.TCP) bool {
		last.Store(new(encap.TCP(bytes.Clone(segment))))
		return false
	}))
	s.beginDirect()
	return func(payload string, change func(header.TCP)) {
		segment := append(bytes.Clone(*last.Load()), payload...)
		frame := make([]byte, pkt.MetaLen+encap.IPv4HeaderLen+len(segment))
		pkt.Meta{Flags: pkt.DataValid}.Put(frame)
		change(segment)
		copy(encap.PutIPv4(frame[pkt.MetaLen:], s.b.addr, s.a.addr, encap.ProtocolTCP, len(segment)).Payload(), segment)
		s.a.link.Deliver(frame, 1)
	}
}

// gVisor ignores a reset outside its window, and an ACK of data that was never sent must not count either.
func TestDirectDataSurvivesStraySegments(t *testing.T) {
	s := newDirectStream(t, "10.0.0.1", "10.0.0.2")
	deliver := s.forge()
	data, endOutage := s.writeIntoOutage()
	deliver("", func(h header.TCP) {
		h.SetFlags(uint8(header.TCPFlagRst))
		h.SetSequenceNumber(h.SequenceNumber() + 1<<30)
	})
	deliver("", func(h header.TCP) { h.SetAckNumber(h.AckNumber() + 1<<30) })
	endOutage()
	s.expect(data)
}

// A peer that has shrunk its window drops segments from beyond it, also their ACKs.
func TestACKsStayInShrunkWindow(t *testing.T) {
	s := newDirectStream(t, "10.0.0.1", "10.0.0.2")
	deliver := s.forge()
	s.writeIntoOutage()
	acks := make(chan uint32, 1)
	s.a.drop.Store(new(func(segment encap.TCP) bool {
		if len(segment.Payload()) == 0 && len(acks) == 0 {
			acks <- segment.Seq()
		}
		return true
	}))
	var windowEnd uint32
	deliver("x", func(h header.TCP) {
		h.SetWindowSize(0)
		windowEnd = h.AckNumber()
	})
	select {
	case seq := <-acks:
		if seq != windowEnd {
			t.Errorf("the ACK is %d bytes beyond the window", seq-windowEnd)
		}
	case <-time.After(testTimeout):
		t.Error("the data got no ACK")
	}
}
