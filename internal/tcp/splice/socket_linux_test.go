package splice

import (
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/proc/budget"
)

// stockSocket returns the buffers of a socket for which the limits of lab.ImitateStockLinux hold.
func stockSocket(t *testing.T, bufLock bool) (*ReceiveBuffer, *SendBuffer) {
	if err := lab.ImitateStockLinux(bufLock); err != nil {
		t.Skip(err)
	}
	c, _ := pair(t)
	raw, _ := c.SyscallConn()
	return &ReceiveBuffer{raw: raw}, &SendBuffer{raw: raw}
}

func socketOption(raw syscall.RawConn, option int) int {
	return query(raw, func(fd int) (int, error) { return unix.GetsockoptInt(fd, unix.SOL_SOCKET, option) })
}

func TestBuffersIgnoreTheMachinesLimits(t *testing.T) {
	b, send := stockSocket(t, true)
	if !b.setLocks(0) {
		t.Skip("needs Linux 5.14")
	}
	limit := func(size int, full bool, locks int) {
		t.Helper()
		b.Limit(size, full)
		send.Limit(size, full) // it must set no lock, or net.core.wmem_max would apply
		got, gotLocks, mark := b.size(), socketOption(b.raw, unix.SO_BUF_LOCK), socketOption(b.raw, unix.SO_RCVLOWAT)
		if got < size/8*7 || got > size || gotLocks != locks || mark != 1 {
			t.Errorf("Limit(%d, %v): size %d, locks %d, low-water mark %d", size, full, got, gotLocks, mark)
		}
	}
	limit(2<<20, false, unix.SOCK_RCVBUF_LOCK)
	limit(1<<20, false, unix.SOCK_RCVBUF_LOCK)
	limit(2<<20, true, 0)
	before := b.size()
	limit(leastReceive, false, unix.SOCK_RCVBUF_LOCK)
	if _, wanted := b.Sizes(); wanted != before {
		t.Errorf("after a pause the buffer wants %d bytes, and had %d", wanted, before)
	}
}

func TestOldKernelReservesLittleBeyondItsLimit(t *testing.T) {
	b, _ := stockSocket(t, false)
	b.Limit(leastReceive, false)
	for range 8 {
		_, wanted := b.Sizes()
		b.Limit(wanted, true)
	}
	if _, wanted := b.Sizes(); b.size() != 2*lab.StockBufferMax || wanted > 2*b.size() {
		t.Errorf("the buffer has %d bytes, and wants %d", b.size(), wanted)
	}
}

// With little memory the kernel must never offer a near peer a window that the budget would take back.
func TestNearBufferIsNotTuned(t *testing.T) {
	budget.SetAvailable(256 << 20)
	defer budget.SetAvailable(0)
	c, peer := pair(t)
	raw, _ := c.SyscallConn()
	for i := 0; roundTrip(raw) >= nearPeer && i < 1000; i++ { // a pause has hit the handshake
		c.Write([]byte{0})
		peer.Read([]byte{0})
	}
	b := &ReceiveBuffer{raw: raw}
	_, wanted := b.Sizes()
	b.Limit(wanted, true)
	data := make([]byte, 16<<20)
	go peer.Write(data)
	if _, err := io.ReadFull(c, make([]byte, len(data))); err != nil || b.size() != nearReceive {
		t.Errorf("the buffer has %d bytes, want %d: %v", b.size(), nearReceive, err)
	}
}

// The kernel would let each of these connections queue megabytes.
func TestStalledSocketsShareTheBudget(t *testing.T) {
	const conns, available = 100, 128 << 20
	budget.SetAvailable(available)
	defer budget.SetAvailable(0)
	config := net.ListenConfig{Control: func(network, _ string, raw syscall.RawConn) error {
		LimitSegments(network, raw)
		return nil
	}}
	ln, err := config.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	var work sync.WaitGroup
	t.Cleanup(work.Wait)
	connect := func() (outer, proxy *net.TCPConn) {
		a, err := net.Dial("tcp", ln.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		b, err := ln.Accept()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { Reset(a); Reset(b) })
		a.(*net.TCPConn).SetWriteBuffer(64 << 10)
		a.(*net.TCPConn).SetReadBuffer(64 << 10)
		return a.(*net.TCPConn), b.(*net.TCPConn)
	}
	var written atomic.Int64
	var ends []*net.TCPConn
	data := make([]byte, 64<<10)
	download := func(size int64) {
		client, front := connect()
		server, back := connect()
		ends = append(ends, front, back)
		work.Go(func() { Conns(front, back) })
		work.Go(func() {
			for _, err := server.Write(data); err == nil; _, err = server.Write(data) {
				written.Add(1)
			}
		})
		client.SetDeadline(time.Now().Add(time.Minute))
		if _, err := io.CopyN(io.Discard, client, size); err != nil {
			t.Fatal(err)
		}
	}
	for range conns {
		download(100 << 10)
	}
	for last := int64(-1); last != written.Load(); time.Sleep(100 * time.Millisecond) {
		last = written.Load()
	}
	queued := 0
	for _, c := range ends {
		raw, _ := c.SyscallConn()
		for _, request := range []uint{unix.SIOCINQ, unix.SIOCOUTQ} {
			queued += query(raw, func(fd int) (int, error) { return unix.IoctlGetInt(fd, request) })
		}
	}
	if queued > available/4 {
		t.Errorf("the sockets of %d stalled connections hold %d MiB", conns, queued>>20)
	}
	download(32 << 20)
}

func TestStalledSocketResetsBothEnds(t *testing.T) {
	client, front := pair(t)
	server, back := pair(t)
	raw, _ := front.SyscallConn()
	var b SendBuffer
	b.Init(raw, &Pair{A: front, B: back})
	b.Reset()
	for _, end := range []net.Conn{client, server} {
		if _, err := end.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("an end reads %v", err)
		}
	}
}
