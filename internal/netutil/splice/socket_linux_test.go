package splice

import (
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/util/budget"
)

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
