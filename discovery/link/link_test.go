package link

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	mathrand "math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv6"
)

var (
	server = netip.MustParseAddrPort("192.0.2.1:7946")
	laptop = netip.MustParseAddrPort("[fdf9:30d3:bb78::2]:7946")
)

// pair returns two stacks whose packets arrive unless lose returns true.
func pair(t *testing.T, lose func(packet []byte) bool) (a, b *Stack) {
	t.Helper()
	stacks := make(map[netip.Addr]*Stack)
	ready := make(chan struct{})
	for _, at := range []netip.AddrPort{server, laptop} {
		s, err := New(at, func(to netip.Addr, packet []byte) {
			<-ready
			if !lose(packet) {
				stacks[to].Receive(at.Addr(), packet)
			}
		})
		if err != nil {
			t.Fatal(err)
		}
		stacks[at.Addr()] = s
		t.Cleanup(s.Close)
	}
	close(ready)
	return stacks[server.Addr()], stacks[laptop.Addr()]
}

// Connections open by further attempts, and are complete although packets are lost. Both ends see
// the addresses in gossip.
func TestStream(t *testing.T) {
	t.Parallel()
	var mu sync.Mutex
	var attempts []uint16 // by source port
	a, b := pair(t, func(packet []byte) bool {
		ip := header.IPv6(packet)
		tcp := header.TCP(ip.Payload())
		if ip.NextHeader() != uint8(header.TCPProtocolNumber) || tcp.Flags() != header.TCPFlagSyn {
			return mathrand.Float64() < 0.01
		}
		mu.Lock()
		defer mu.Unlock()
		if !slices.Contains(attempts, tcp.SourcePort()) {
			attempts = append(attempts, tcp.SourcePort())
		}
		return slices.Index(attempts, tcp.SourcePort()) < 2 // only a third attempt can succeed
	})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	client, err := b.Dial(ctx, server)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	conn, err := a.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if from := conn.RemoteAddr().(*net.TCPAddr); from.AddrPort().Addr() != laptop.Addr() || client.RemoteAddr().String() != server.String() {
		t.Errorf("the connection is from %s to %s, want %s and %s", from, client.RemoteAddr(), laptop.Addr(), server)
	}
	sent := make([]byte, 256<<10)
	_, _ = rand.Read(sent)
	go func() {
		_, _ = client.Write(sent)
		client.Close()
	}()
	if got, err := io.ReadAll(conn); err != nil || !bytes.Equal(got, sent) {
		t.Errorf("received %d bytes, error %v, want the %d bytes sent", len(got), err, len(sent))
	}
}

// Datagrams longer than a packet arrive. Packets in the name of another node do not.
func TestDatagrams(t *testing.T) {
	t.Parallel()
	var last []byte
	a, b := pair(t, func(packet []byte) bool {
		last = bytes.Clone(packet)
		return false
	})
	buf := make([]byte, 1<<16)
	for _, size := range []int{1, 1400, 8000} {
		if err := b.WriteTo(make([]byte, size), server); err != nil {
			t.Fatal(err)
		}
		if n, from, err := a.ReadFrom(buf); n != size || from != laptop || err != nil {
			t.Errorf("received %d bytes from %s, error %v, want %d from %s", n, from, err, size, laptop)
		}
	}
	if err := b.WriteTo([]byte("genuine"), server); err != nil {
		t.Fatal(err)
	}
	if _, _, err := a.ReadFrom(buf); err != nil {
		t.Fatal(err)
	}
	a.Receive(netip.MustParseAddr("fdf9:30d3:bb78::3"), last)
	a.Receive(laptop.Addr(), last[:len(last)-1])
	a.Receive(laptop.Addr(), nil)
	if err := b.WriteTo([]byte("next"), server); err != nil {
		t.Fatal(err)
	}
	if n, _, err := a.ReadFrom(buf); err != nil || string(buf[:n]) != "next" {
		t.Errorf("received %q, error %v, want the next datagram of the genuine node", buf[:n], err)
	}
}

// Close ends calls in progress.
func TestClose(t *testing.T) {
	t.Parallel()
	a, _ := pair(t, func([]byte) bool { return true })
	ended := make(chan error, 3)
	go func() { _, err := a.Accept(); ended <- err }()
	go func() { _, _, err := a.ReadFrom(make([]byte, 10)); ended <- err }()
	go func() { _, err := a.Dial(t.Context(), laptop); ended <- err }()
	time.Sleep(20 * time.Millisecond) // they may also begin later
	a.Close()
	for range cap(ended) {
		select {
		case err := <-ended:
			if err == nil {
				t.Error("a call succeeded after Close")
			}
		case <-time.After(time.Minute):
			t.Fatal("a call did not end")
		}
	}
}

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestDialGivesUp(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ports, repeats := make(map[uint16]bool), 0
	a, _ := pair(t, func(packet []byte) bool {
		port := header.TCP(header.IPv6(packet).Payload()).SourcePort()
		if ports[port] {
			repeats++
		}
		if ports[port] = true; len(ports) > dialAttempts {
			t.Errorf("%d attempts", len(ports))
		}
		if repeats == 2 { // a further attempt would have begun by now
			cancel()
		}
		return true
	})
	if _, err := a.Dial(ctx, laptop); !errors.Is(err, context.Canceled) {
		t.Errorf("the attempts end with %v", err)
	}
}

func TestStreamsAreLimited(t *testing.T) {
	t.Parallel()
	a, b := pair(t, func([]byte) bool { return false })
	a.streams = make(chan struct{}, 1)
	dial := func() net.Conn { // Dial may open several
		c, err := gonet.DialTCP(b.stack, toFull(server), ipv6.ProtocolNumber)
		if err != nil {
			t.Fatal(err)
		}
		c.SetDeadline(time.Now().Add(time.Minute))
		return c
	}
	dial()
	first, err := a.Accept()
	if err != nil || first.LocalAddr().String() != server.String() {
		t.Fatal(first, err)
	}
	go a.Accept()
	if _, err := dial().Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("a connection beyond the limit: %v", err)
	}
	if first.Close(); len(a.streams) > 0 {
		t.Error("a closed connection still counts")
	}
}
