package datagram

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"log"
	"net"
	"net/netip"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// Addresses of the tests' machine besides those of loopback.
var own4, own6 = netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")

// TestMain runs the tests in a network namespace of their own.
func TestMain(m *testing.M) {
	lab.Enter()
	lab.Shared()
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		log.Fatal(err)
	}
	err = netlink.LinkSetUp(lo)
	for _, a := range []netip.Addr{own4, own6} {
		prefix := &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(a.BitLen(), a.BitLen())}
		err = errors.Join(err, netlink.AddrAdd(lo, &netlink.Addr{IPNet: prefix, Flags: syscall.IFA_F_NODAD}))
	}
	if err != nil {
		log.Fatal(err)
	}
	goleak.VerifyTestMain(m)
}

// An inbox is a listener.
type inbox struct {
	runs   chan Run
	errors chan error
}

func (in inbox) Receive(_ *Batch, r Run) {
	for one := range r.Split(1) {
		one.Data = bytes.Clone(one.Data)
		in.runs <- one
	}
}

func (in inbox) Fail(err error) { in.errors <- err }

func next[T any](t *testing.T, c <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(time.Minute):
		t.Fatal("nothing arrives")
	}
	return v
}

// dial returns the End of a socket of package net. from may be the zero Addr.
func dial(t *testing.T, from netip.Addr, to netip.AddrPort) (End, inbox) {
	t.Helper()
	c, err := net.DialUDP("udp", &net.UDPAddr{IP: from.AsSlice()}, net.UDPAddrFromAddrPort(to))
	if err != nil {
		t.Fatal(err)
	}
	end, in := EndOf(c), inbox{make(chan Run, 1000), make(chan error, 1000)}
	t.Cleanup(func() { end.Close() })
	end.Listen(in)
	return end, in
}

func send(t *testing.T, to Sender, r Run) {
	var b Batch
	b.Add(to, r, func(_ Run, err error) { t.Errorf("a datagram is lost: %v", err) })
	b.Flush()
}

// echo starts a server on all addresses of both families, and returns its port. With likeMost it leaves the source
// of its answers to the kernel.
func echo(t *testing.T, likeMost bool) uint16 {
	t.Helper()
	s, err := Listen(netip.AddrPortFrom(netip.IPv6Unspecified(), 0), true)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	if err := s.Poll(func(out *Batch, from Route, r Run) {
		if likeMost {
			from = Route{Peer: from.Peer}
		}
		out.Add(s.To(from), r, func(_ Run, err error) { t.Errorf("an answer is lost: %v", err) })
	}); err != nil {
		t.Fatal(err)
	}
	return s.LocalAddr().Port()
}

// One socket answers at each address of both families, and passes runs, empty datagrams and marks.
func TestSocket(t *testing.T) {
	port := echo(t, false)
	for _, to := range []netip.Addr{own4, own6, netip.MustParseAddr("127.0.0.9"), netip.IPv6Loopback()} {
		end, in := dial(t, netip.Addr{}, netip.AddrPortFrom(to, port))
		for _, r := range []Run{{make([]byte, 70*100+1), 100, 0xba}, {}, {make([]byte, MaxSize4), MaxSize4, 1}} {
			send(t, end, r)
			for want := range r.Split(1) {
				if got := next(t, in.runs); len(got.Data) != len(want.Data) || got.TOS != want.TOS {
					t.Fatalf("%s: an answer of %d bytes with TOS %d, want %d and %d", to, len(got.Data), got.TOS, len(want.Data), want.TOS)
				}
			}
		}
	}
}

// A sidecar sends to loopback from another address of the machine. Most servers answer from that address.
func TestAnswerFromOwnAddress(t *testing.T) {
	port := echo(t, true)
	for from, to := range map[netip.Addr]netip.Addr{own4: netip.MustParseAddr("127.0.0.1"), own6: netip.IPv6Loopback()} {
		end, in := dial(t, from, netip.AddrPortFrom(to, port))
		stranger, _ := dial(t, netip.Addr{}, end.(*Conn).local)
		send(t, stranger, One([]byte("forged")))
		send(t, end, One([]byte("question")))
		if got := next(t, in.runs); string(got.Data) != "question" {
			t.Errorf("from %s: the answer is %q", from, got.Data)
		}
		closed, in := dial(t, from, netip.AddrPortFrom(to, 1))
		send(t, closed, One(nil))
		if err := next(t, in.errors); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("from %s to a closed port: %v", from, err)
		}
	}
}

// A server that connects its socket to the client is bound to the client's address, and no longer receives at loopback.
func TestServerConnectsToClient(t *testing.T) {
	server, err := net.ListenUDP("udp4", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	port := server.LocalAddr().(*net.UDPAddr).AddrPort().Port()
	end, in := dial(t, own4, netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), port))
	raw, _ := server.SyscallConn()
	for _, text := range []string{"first", "second"} {
		send(t, end, One([]byte(text)))
		buf := make([]byte, len(text))
		_ = server.SetReadDeadline(time.Now().Add(10 * time.Second))
		_, client, err := server.ReadFromUDPAddrPort(buf)
		if err != nil {
			t.Fatalf("the %s datagram: %v", text, err)
		}
		_, to := Sockaddr(client)
		_ = raw.Control(func(fd uintptr) { err = unix.Connect(int(fd), to) })
		if _, writeErr := server.Write(buf); err != nil || writeErr != nil {
			t.Fatal(err, writeErr)
		}
		if got := next(t, in.runs); string(got.Data) != text {
			t.Errorf("the answer to %q is %q", text, got.Data)
		}
	}
}

func TestReleasePort(t *testing.T) {
	end, in := dial(t, netip.Addr{}, netip.AddrPortFrom(own4, 1))
	at := end.(*Conn).local
	if _, err := Listen(at, false); !errors.Is(err, syscall.EADDRINUSE) {
		t.Fatalf("the port of a flow: %v", err)
	}
	if !ReleasePort(at.Port()) || !errors.Is(next(t, in.errors), net.ErrClosed) || ReleasePort(at.Port()) {
		t.Error("the flow does not end, or does so twice")
	}
	s, err := Listen(at, false)
	if err != nil {
		t.Fatal(err)
	}
	s.Close()
}

// A burst that exceeds the send buffer waits for a slow line. Each datagram arrives in order, from the right address, or
// is reported as lost.
func TestBurstOnSlowLine(t *testing.T) {
	for _, mtu := range []int{1500, 1280} { // the second path needs fragments, so the kernel refuses each run
		t.Run(fmt.Sprint("MTU ", mtu), func(t *testing.T) { burstOnSlowLine(t, mtu) })
	}
}

func burstOnSlowLine(t *testing.T, mtu int) {
	const burst, size = 500, 1316
	lo, _ := netlink.LinkByName("lo")
	if err := netlink.LinkSetMTU(lo, mtu); err != nil {
		t.Fatal(err)
	}
	defer netlink.LinkSetMTU(lo, 1<<16)
	slow := &netlink.Tbf{
		LinkIndex: lo.Attrs().Index, Parent: netlink.HANDLE_ROOT,
		Rate: 10e6, Limit: 8 << 20, Buffer: netlink.Xmittime(10e6, 4000),
	}
	if err := netlink.QdiscAdd(slow); err != nil {
		t.Skip("the kernel has no tbf:", err)
	}
	defer netlink.QdiscDel(slow)
	s, err := Listen(netip.AddrPortFrom(netip.IPv6Unspecified(), 0), true)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	var lost atomic.Int64
	_ = s.Poll(func(out *Batch, from Route, _ Run) {
		to := s.To(from)
		for i := range burst {
			data := binary.BigEndian.AppendUint16(nil, uint16(i))
			out.Add(to, Run{append(data, make([]byte, size-2)...), size, 0xba}, func(r Run, err error) {
				if !errors.Is(err, syscall.ENOBUFS) {
					t.Errorf("%d datagrams are lost although the queue has room: %v", r.Count(), err)
				}
				lost.Add(int64(r.Count()))
			})
		}
	})
	end, in := dial(t, netip.Addr{}, netip.MustParseAddrPort(fmt.Sprint("127.0.0.9:", s.LocalAddr().Port())))
	send(t, end, One(nil))
	eventually.True(t, "each datagram has arrived or is lost", func() (all bool) {
		end.(*Conn).Control(func(fd int) { all = len(in.runs)+int(lost.Load())+int(drops.OfSocket(fd)) == burst })
		return all
	})
	if s.queue.Load() == nil {
		t.Error("the burst has started no queue")
	}
	for last := -1; len(in.runs) > 0; {
		r := <-in.runs
		i := int(binary.BigEndian.Uint16(r.Data))
		if i <= last || r.TOS != 0xba {
			t.Fatalf("datagram %d with TOS %d follows %d", i, r.TOS, last)
		}
		last = i
	}
	t.Logf("%d of %d datagrams are lost", lost.Load(), burst)
}
