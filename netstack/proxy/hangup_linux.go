package proxy

import (
	"context"
	"errors"
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// hangUpInterval is how often dialFor checks whether its client is still connected.
const hangUpInterval = 250 * time.Millisecond

// dialFor dials on behalf of a client. It stops when the client has closed its
// connection without leaving data, because the dial occupies one of the server's slots.
func dialFor(ctx context.Context, client net.Conn, dial func(context.Context) (net.Conn, error)) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var check func()
	check = func() {
		switch {
		case ctx.Err() != nil: // dial has returned
		case hasClosed(client) && !hasUnread(client):
			cancel()
		default:
			time.AfterFunc(hangUpInterval, check)
		}
	}
	defer time.AfterFunc(hangUpInterval, check).Stop()
	return dial(ctx)
}

// hasClosed reports whether the other end of a connection was closed completely. A
// client that has closed only its sending direction may still wait for an answer.
// hasClosed asks the kernel whether a process still has the other socket, and returns
// false for other machines.
func hasClosed(c net.Conn) bool {
	switch c := c.(type) {
	case *net.UnixConn:
		return hungUp(c)
	case *net.TCPConn:
		if !isLocal(c) {
			return false
		}
		peer, err := peerSocket(c.LocalAddr(), c.RemoteAddr())
		if errors.Is(err, errNoSocket) {
			return true
		}
		return err == nil && peer.inode == 0
	}
	return false
}

// hasUnread reports whether the kernel has data for c (SIOCINQ).
func hasUnread(c net.Conn) bool {
	socket, ok := c.(syscall.Conn)
	if !ok {
		return false
	}
	raw, _ := socket.SyscallConn() // fails only for a nil connection
	var n int
	_ = raw.Control(func(fd uintptr) { n, _ = unix.IoctlGetInt(int(fd), unix.SIOCINQ) }) // n stays 0 after a close
	return n > 0
}

// hungUp reports whether the other end of a unix socket was closed (POLLHUP, poll(2)).
func hungUp(c syscall.Conn) bool {
	raw, _ := c.SyscallConn() // fails only for a nil connection
	var err error
	var p [1]unix.PollFd
	if err := raw.Control(func(fd uintptr) {
		p[0].Fd = int32(fd)
		_, err = unix.Poll(p[:], 0)
	}); err != nil {
		return true // this end has closed it
	}
	return err == nil && p[0].Revents&unix.POLLHUP != 0
}
