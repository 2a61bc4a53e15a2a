package discovery

import (
	"io"
	"log/slog"
	"math"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
)

// pipes is a transport whose connections are made by the test.
type pipes struct {
	memberlist.NodeAwareTransport
	streams chan net.Conn
}

func (p *pipes) StreamCh() <-chan net.Conn { return p.streams }
func (p *pipes) Shutdown() error           { return nil }

// A pipeFrom is a connection with a given remote address.
type pipeFrom struct {
	net.Conn
	addr netip.AddrPort
}

func (p pipeFrom) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(p.addr) }

// The memory that unknown nodes can make memberlist use is limited, and leaves room
// for the nodes in gossip.
func TestStreamLimits(t *testing.T) {
	base := &pipes{streams: make(chan net.Conn)}
	limited := limitStreams(base, nil, slog.New(slog.DiscardHandler))
	defer limited.Shutdown()
	member := netip.MustParseAddr("192.0.2.1")
	limited.limits.setMembers(func(a netip.Addr) bool { return a == member })

	// connect returns both ends of a connection, nil if it was refused.
	connect := func(from netip.Addr) (inside, outside net.Conn) {
		t.Helper()
		ours, theirs := net.Pipe()
		base.streams <- pipeFrom{ours, netip.AddrPortFrom(from, 1234)}
		refused := make(chan struct{})
		go func() {
			_, _ = theirs.Read(make([]byte, 1))
			close(refused)
		}()
		select {
		case conn := <-limited.StreamCh():
			return conn, theirs
		case <-refused:
			return nil, nil
		case <-time.After(testTimeout):
			t.Fatal("connection was neither accepted nor refused")
			return nil, nil
		}
	}
	var open []net.Conn
	fill := func(from netip.Addr, want int) {
		t.Helper()
		n := 0
		for ; n <= want; n++ {
			conn, _ := connect(from)
			if conn == nil {
				break
			}
			open = append(open, conn)
		}
		if n != want {
			t.Errorf("%s has %d connections, want %d", from, n, want)
		}
	}
	stranger := netip.MustParseAddr("203.0.113.1")
	for i := range 2 * maxStrangerStreams { // beyond the limit, each evicts an old one
		conn, _ := connect(netip.AddrFrom4([4]byte{203, 0, 113, byte(i % 8)}))
		if conn == nil {
			t.Fatal("idle connections keep a new node out")
		}
		open = append(open, conn)
	}
	if alive := slices.DeleteFunc(slices.Clone(open), func(c net.Conn) bool { return c.SetDeadline(time.Time{}) != nil }); len(alive) != maxStrangerStreams {
		t.Errorf("strangers have %d connections, want %d", len(alive), maxStrangerStreams)
	}
	fill(member, maxMemberStreams)
	for _, conn := range open {
		conn.Close()
		conn.Close() // counts once
	}

	send := func(conn, from net.Conn) (n int64) {
		go func() {
			block := make([]byte, 1<<20)
			for {
				if _, err := from.Write(block); err != nil {
					return
				}
			}
		}()
		n, _ = io.Copy(io.Discard, io.LimitReader(conn, maxStrangerBytes+1))
		conn.Close()
		return n
	}
	if n := send(connect(stranger)); n > maxStrangerBytes {
		t.Errorf("read %d bytes from an unknown node, more than the limit", n)
	}
	if n := send(connect(member)); n <= maxStrangerBytes {
		t.Errorf("read only %d bytes from a node in gossip", n)
	}
	if l := limited.limits; len(l.open) != 0 || l.bytes != 0 {
		t.Errorf("after all connections ended: %v, %d bytes", l.open, l.bytes)
	}
}

func TestStreamIsRefusedWithoutDescriptors(t *testing.T) {
	base := &pipes{streams: make(chan net.Conn)}
	defer limitStreams(base, nil, slog.New(slog.DiscardHandler)).Shutdown()
	ours, theirs := net.Pipe()
	theirs.SetDeadline(time.Now().Add(testTimeout))
	base.streams <- lastDescriptor{Conn: ours}
	if _, err := theirs.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("the connection is not closed: %v", err)
	}
}

// A lastDescriptor is a connection whose descriptor is above any limit.
type lastDescriptor struct{ net.Conn }

func (lastDescriptor) SyscallConn() (syscall.RawConn, error) { return lastRaw{}, nil }

type lastRaw struct{ syscall.RawConn }

func (lastRaw) Control(f func(uintptr)) error { f(math.MaxInt32); return nil }

// A stranger's connection may be evicted during a read.
func TestReleasedStreamCountsNoBytes(t *testing.T) {
	var limits streamLimits
	ours, theirs := net.Pipe()
	s := limits.admit(ours)
	s.release()
	go theirs.Write([]byte("late"))
	if n, _ := s.Read(make([]byte, 4)); n != 4 || limits.bytes != 0 {
		t.Errorf("%d of %d bytes count for good", limits.bytes, n)
	}
}
