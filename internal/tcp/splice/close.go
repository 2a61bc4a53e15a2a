package splice

import (
	"io"
	"net"

	"github.com/ovnd/ovnd/internal/host/localsock"
)

// A wrapper is a layer on top of another connection, such as [crypto/tls.Conn].
type wrapper interface{ NetConn() net.Conn }

// SetAbortive chooses how c ends when it is closed: with a reset (abortive close), or with its queued data and a FIN
// (graceful close). The kernel applies that choice also when this process is killed.
//
// Turn abortive close on as soon as the peer could mistake an EOF for the end of the other end's data. [CloseWrite] and
// [Close] turn it off. SetAbortive has no effect on a connection without SetLinger, such as a Unix socket.
func SetAbortive(c io.Closer, on bool) {
	switch c := c.(type) {
	case wrapper:
		SetAbortive(c.NetConn(), on)
	case interface{ SetLinger(seconds int) error }:
		seconds := -1
		if on {
			seconds = 0
		}
		_ = c.SetLinger(seconds) // fails only if c is closed
	}
}

// CloseWrite tells the peer of c that the data is complete (half-close). If c has no method CloseWrite, it closes c.
func CloseWrite(c io.Closer) {
	SetAbortive(c, false) // the queued data is complete, so it has to outlive this process
	if half, ok := c.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite() // the other direction sees a broken connection too
		return
	}
	_ = c.Close()
}

// Close closes c gracefully: its queued data still arrives.
func Close(c io.Closer) {
	complete(c)
	_ = c.Close()
}

// complete prepares c for a graceful Close. A socket needs no half-close for that, which saves a system call.
func complete(c io.Closer) {
	if framed, ok := c.(*localsock.ChunkedConn); ok {
		_ = framed.CloseWrite() // the peer may have gone
	}
	SetAbortive(c, false)
}

// Cut closes c as the exit of this process would: with a reset if c is abortive, and otherwise gracefully.
func Cut(c io.Closer) {
	if w, ok := c.(wrapper); ok {
		Cut(w.NetConn()) // close the inner connection first, or TLS would send close_notify
	}
	_ = c.Close()
}

// Reset closes c so that its peer sees a failure, if c has a method Reset or SetLinger.
func Reset(c io.Closer) {
	if r, ok := c.(interface{ Reset() }); ok {
		r.Reset()
	} else {
		SetAbortive(c, true)
	}
	Cut(c)
}
