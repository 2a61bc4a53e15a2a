package stacklink

import (
	"bytes"
	"crypto/rand"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv6"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

const (
	testMTU     = 1400
	testTimeout = 30 * time.Second
)

// A host is a stack at one end of a line. Its packets are cut and checksummed as for a wire.
type host struct {
	addr  netip.Addr
	link  *Link
	stack *stack.Stack
	wire  chan delayed
	delay time.Duration

	sent atomic.Uint64
	drop atomic.Pointer[func(encap.TCP) bool] // runs on the line's goroutine
}

type delayed struct {
	due   time.Time
	frame []byte
}

// farHosts returns two hosts whose round trip takes twice farRTT.
func farHosts(t *testing.T, addrA, addrB string) (a, b *host) {
	return hostsWithDelay(t, addrA, addrB, farRTT)
}

func hostsWithDelay(t *testing.T, addrA, addrB string, delay time.Duration) (a, b *host) {
	t.Parallel()
	a, b = newHost(t, addrA), newHost(t, addrB)
	a.delay, b.delay = delay, delay
	var lines sync.WaitGroup
	lines.Go(func() { a.carry(t, b) })
	lines.Go(func() { b.carry(t, a) })
	t.Cleanup(func() {
		lines.Wait()
		a.stack.Destroy()
		b.stack.Destroy()
	})
	return a, b
}

func newHost(t *testing.T, addr string) *host {
	h := &host{addr: netip.MustParseAddr(addr), wire: make(chan delayed, 1<<14)}
	h.link = NewLink(testMTU, h.send)
	h.stack = stack.New(stack.Options{
		NetworkProtocols:   []stack.NetworkProtocolFactory{ipv4.NewProtocol, ipv6.NewProtocol},
		TransportProtocols: []stack.TransportProtocolFactory{tcp.NewProtocolCUBIC},
	})
	if err := ConfigureWith(h.stack, h.link, TCPBuffers{Default: TCPBufferDefault, Max: TCPBufferMax}); err != nil {
		t.Fatal(err)
	}
	h.link.ControlCongestion()
	if err := AddAddr(h.stack, h.addr, true); err != nil {
		t.Fatal(err)
	}
	return h
}

func (h *host) send(frames [][]byte) {
	for _, f := range frames {
		plan := must(pkt.NewPlan(pkt.ParseMeta(f), must(encap.ParseIP(f[pkt.MetaLen:]))))
		for i := range plan.Count() {
			frame := make([]byte, pkt.MetaLen+testMTU)
			n := plan.Put(frame[pkt.MetaLen:], nil, 0, i, i+1)
			h.sent.Add(1)
			h.wire <- delayed{time.Now().Add(h.delay), frame[:pkt.MetaLen+n]}
		}
	}
}

func (h *host) carry(t *testing.T, to *host) {
	for {
		select {
		case <-t.Context().Done():
			return
		case p := <-h.wire:
			time.Sleep(time.Until(p.due))
			segment := encap.TCP(must(encap.ParseIP(p.frame[pkt.MetaLen:])).Payload())
			if drop := h.drop.Load(); drop == nil || !(*drop)(segment) {
				to.link.Deliver(p.frame, 1)
			}
		}
	}
}

// dropEvery loses every nth packet that is no SYN.
func (h *host) dropEvery(n int) {
	count := 0
	drop := func(segment encap.TCP) bool {
		count++
		return count%n == 0 && segment.Flags()&encap.TCPFlagSYN == 0
	}
	h.drop.Store(&drop)
}

func connect(a, b *host) (client, server *gonet.TCPConn) {
	at := ToFull(netip.AddrPortFrom(b.addr, 80))
	l := must(gonet.ListenTCP(b.stack, at, ProtocolOf(b.addr)))
	defer l.Close()
	client = must(gonet.DialTCP(a.stack, at, ProtocolOf(b.addr)))
	server = must(l.Accept()).(*gonet.TCPConn)
	client.SetDeadline(time.Now().Add(testTimeout))
	server.SetDeadline(time.Now().Add(testTimeout))
	return client, server
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// echo sends size bytes to the server and back, and closes both directions.
func echo(t *testing.T, client, server *gonet.TCPConn, size int) {
	t.Helper()
	data := make([]byte, size)
	rand.Read(data)
	var copies sync.WaitGroup
	defer copies.Wait()
	copies.Go(func() {
		client.Write(data)
		client.CloseWrite()
	})
	copies.Go(func() {
		io.Copy(server, server)
		server.CloseWrite()
	})
	if got, err := io.ReadAll(client); err != nil || !bytes.Equal(got, data) {
		t.Fatalf("the echo has %d of %d bytes, or wrong ones: %v", len(got), size, err)
	}
}

func TestSenderRecoversInGVisorsPlace(t *testing.T) {
	for name, addrs := range map[string][2]string{"IPv4": {"10.0.0.1", "10.0.0.2"}, "IPv6": {"fd00::1", "fd00::2"}} {
		t.Run(name, func(t *testing.T) {
			a, b := farHosts(t, addrs[0], addrs[1])
			a.dropEvery(53)
			b.dropEvery(47)
			client, server := connect(a, b)
			echo(t, client, server, 400<<10)
			for _, h := range []*host{a, b} {
				eventually.Within(testTimeout).True(t, "the sender's end", func() bool { return h.link.senders.count.Load() == 0 })
				eventually.Within(testTimeout).True(t, "a count of all packets", func() bool { return h.link.Stats().Out == h.sent.Load() })
				if n := h.stack.Stats().TCP.FastRetransmit.Value(); n > 0 {
					t.Errorf("gVisor has seen %d losses", n)
				}
				if s := h.link.Stats(); s.BadChecksum+s.Malformed > 0 {
					t.Errorf("bad packets: %+v", s)
				}
			}
		})
	}
}

func TestSenderSurvivesOutage(t *testing.T) {
	a, b := farHosts(t, "10.0.0.1", "10.0.0.2")
	client, server := connect(a, b)
	count := 0
	drop := func(encap.TCP) bool {
		count++
		return count > 30 && a.stack.Stats().TCP.Timeouts.Value() < 2
	}
	a.drop.Store(&drop)
	echo(t, client, server, 200<<10)
}

func TestGVisorContinuesWithoutSender(t *testing.T) {
	a, b := farHosts(t, "10.0.0.1", "10.0.0.2")
	client, server := connect(a, b)
	count := 0
	drop := func(encap.TCP) bool {
		if count++; count == 40 {
			a.link.senders.removeAll()
		}
		return count == 39
	}
	a.drop.Store(&drop)
	echo(t, client, server, 200<<10)
}

// A reset counts only if it has exactly the sequence number that the peer expects.
func TestResetSkipsQueuedData(t *testing.T) {
	a, b := farHosts(t, "10.0.0.1", "10.0.0.2")
	client, server := connect(a, b)
	client.Write(make([]byte, 500<<10))
	must(io.CopyN(io.Discard, server, 50<<10))
	connection{client.LocalAddr().(*net.TCPAddr).AddrPort(), netip.AddrPortFrom(b.addr, 80)}.endpoint(a.stack).Abort()
	if _, err := io.Copy(io.Discard, server); err == nil || err.(net.Error).Timeout() {
		t.Errorf("read: %v, want a reset", err)
	}
	eventually.Within(testTimeout).True(t, "the senders' end", func() bool { return a.link.senders.count.Load()+b.link.senders.count.Load() == 0 })
}

func FuzzHideLoss(f *testing.F) {
	f.Add([]byte{1, 1, 8, 10, 0, 0, 0, 1, 0, 0, 0, 2, 1, 1, 5, 10, 0, 0, 0, 3, 0, 0, 0, 4})
	f.Add([]byte{5, 0})
	f.Add([]byte{5, 3, 0, 8, 10})
	f.Fuzz(func(t *testing.T, options []byte) {
		options = bytes.Clone(options)
		edit := func(echo []byte) { addToTimestamp(echo, -rtoMargin) }
		hideLoss(options, nil, edit)
		if blocks := hideLoss(options, nil, edit); len(blocks) > 0 {
			t.Errorf("SACK blocks remain: %v", blocks)
		}
	})
}

// gVisor's own window would grow without end, because it sees no loss.
func TestSenderLimitsWhatWaits(t *testing.T) {
	a, b := farHosts(t, "10.0.0.1", "10.0.0.2")
	a.dropEvery(50)
	client, server := connect(a, b)
	s := a.link.senders.all()[0]
	go client.Write(make([]byte, 2*TCPBufferDefault))
	defer client.Close()
	must(io.CopyN(io.Discard, server, 500<<10))
	s.mu.Lock()
	waiting := s.data.end - s.control.Unacked().End
	s.mu.Unlock()
	if waiting > 200<<10 {
		t.Errorf("%d bytes wait in the sender", waiting)
	}
}
