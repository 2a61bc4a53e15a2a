package splice

import (
	"bytes"
	"crypto/rand"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

const patience = eventually.Within(30 * time.Second)

// spliced returns a client and a server with two sockets between them.
func spliced(t *testing.T) (client, server *net.TCPConn) {
	client, near := pair(t)
	server, far := pair(t)
	go Conns(near, far)
	return client, server
}

func control(c *net.TCPConn, f func(fd uintptr)) { rawConn(c).Control(f) }

func TestResetReachesServerThatDoesNotRead(t *testing.T) {
	client, server := spliced(t)
	for b := make([]byte, 64<<10); ; {
		client.SetWriteDeadline(time.Now().Add(100 * time.Millisecond))
		if _, err := client.Write(b); err != nil {
			break
		}
	}
	Reset(client)
	patience.True(t, "the server has a reset", func() bool { return StatusOf(server).Failed })
}

func TestResetFollowsFIN(t *testing.T) {
	client, server := spliced(t)
	client.CloseWrite()
	if _, err := io.ReadAll(server); err != nil {
		t.Fatal(err)
	}
	Reset(client)
	patience.True(t, "the server has a reset", func() bool { return StatusOf(server).Failed })
}

func TestHeartbeatToClosedSocket(t *testing.T) {
	client, server := spliced(t)
	const size = 300 << 10 // more than the client's buffer, and less than the others
	client.SetReadBuffer(64 << 10)
	server.Write(make([]byte, size))
	server.CloseWrite()
	patience.True(t, "the server's data is acknowledged", func() bool { return StatusOf(server).Unacked == 0 })
	server.Close()
	client.Write([]byte("?"))
	time.Sleep(checkInterval + 2*stallTime) // the client is busy
	if n, err := io.Copy(io.Discard, client); n != size || err != nil {
		t.Errorf("%d of %d bytes: %v", n, size, err)
	}
}

// An urgent byte arrives as such at its place, also if it follows bulk data, precedes the FIN, or is all that there is.
func TestUrgentByteStaysUrgent(t *testing.T) {
	for _, sizes := range [][2]int{{0, 0}, {100, 100}, {2 << 20, 2 << 20}, {2 << 20, 0}, {1 << 20, 10}} {
		client, server := spliced(t)
		control(server, func(fd uintptr) { unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_OOBINLINE, 1) })
		before, after := make([]byte, sizes[0]), make([]byte, sizes[1])
		rand.Read(before)
		rand.Read(after)
		go func() {
			client.Write(before)
			rawConn(client).Write(func(fd uintptr) bool { return unix.Send(int(fd), []byte("!"), unix.MSG_OOB) != unix.EAGAIN })
			client.Write(after)
			if len(after) > 0 {
				client.CloseWrite()
			}
		}()
		got := make([]byte, len(before))
		io.ReadFull(server, got)
		patience.True(t, "the urgent byte is next", func() (is bool) {
			control(server, func(fd uintptr) { is = poll(fd, unix.POLLPRI) == unix.POLLPRI && isAtMark(fd) })
			return is
		})
		if len(after) == 0 {
			client.CloseWrite()
		}
		urgent := make([]byte, 1)
		patience.True(t, "the urgent byte is read", func() bool { // package net could wait for ever: see IsBlockedByUrgent
			var n int
			control(server, func(fd uintptr) { n, _ = unix.Read(int(fd), urgent) })
			return n == 1
		})
		rest, err := io.ReadAll(server)
		if err != nil || !bytes.Equal(slices.Concat(got, urgent, rest), slices.Concat(before, []byte("!"), after)) {
			t.Errorf("%v: %d bytes after the urgent one, or wrong ones: %v", sizes, len(rest), err)
		}
	}
}
