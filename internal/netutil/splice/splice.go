// Package splice copies between two connections, on every system. It passes half-closes and resets
// on. Package netstack has faster ways for some kinds of connections on Linux.
package splice

import (
	"errors"
	"io"
	"net"
	"sync"
	"time"
)

// lastWrite is the time for passing on the data of a connection that has failed.
const lastWrite = 5 * time.Second

// A buffer holds two super-packets.
type buffer = [128 << 10]byte

var buffers = sync.Pool{New: func() any { return new(buffer) }}

// Conns copies between a and b until both directions have ended, and closes both. It passes a
// half-close on as one, and a failure as a reset.
//
// An idle direction holds no buffer if it reads from a TCP socket of Linux or macOS, or from a
// connection with a method WaitRead, which blocks until Read would not.
func Conns(a, b net.Conn) {
	forward := func(dst, src net.Conn) {
		if err := copyStream(dst, src); err != nil {
			Reset(src)
			Reset(dst)
		}
	}
	var other sync.WaitGroup
	other.Go(func() { forward(a, b) })
	forward(b, a)
	other.Wait()
	_, _ = a.Close(), b.Close()
}

// copyStream copies until src ends, and then closes dst for writing. It returns src's failure.
// If dst fails, the other direction passes that on, after the data that dst has sent before.
func copyStream(dst, src net.Conn) error {
	read := readerOf(src)
	for {
		buf, n, err := read()
		var writeErr error
		if n > 0 {
			_, writeErr = dst.Write(buf[:n])
		}
		if buf != nil {
			buffers.Put(buf)
		}
		switch {
		case writeErr != nil:
			_ = src.SetWriteDeadline(time.Now().Add(lastWrite)) // src may wait for us to read
			return nil
		case errors.Is(err, io.EOF):
			CloseWrite(dst)
			return nil
		case err != nil:
			return err
		}
	}
}

// A reader waits for data. Its caller returns buf to buffers, unless it is nil.
type reader func() (buf *buffer, n int, err error)

func readerOf(c net.Conn) reader {
	if read := socketReader(c); read != nil {
		return read
	}
	waiter, canWait := c.(interface{ WaitRead() })
	return func() (*buffer, int, error) {
		if canWait {
			waiter.WaitRead()
		}
		buf := buffers.Get().(*buffer)
		n, err := c.Read(buf[:])
		return buf, n, err
	}
}

// CloseWrite closes c for writing (half-close), or completely if it has no method CloseWrite.
func CloseWrite(c net.Conn) {
	if half, ok := c.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite() // the other direction sees a broken connection too
		return
	}
	_ = c.Close()
}

// A lingerer is a TCP socket, as [net.TCPConn].
type lingerer interface{ SetLinger(seconds int) error }

// Reset closes c so that its peer sees a failure, if c has a method Reset or SetLinger.
func Reset(c net.Conn) {
	switch c := c.(type) {
	case interface{ Reset() }:
		c.Reset()
	case lingerer:
		_ = c.SetLinger(0) // fails only if c is closed
	}
	_ = c.Close()
}
