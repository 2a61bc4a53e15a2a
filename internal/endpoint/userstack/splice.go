package userstack

import (
	"errors"
	"io"
	"net"
	"sync"
	"time"
)

const (
	// bufferSize holds a super-packet, and every datagram.
	bufferSize = 64 << 10
	// lastWrite is the time for passing on the data of a connection that has failed.
	lastWrite = 5 * time.Second
)

var buffers = sync.Pool{New: func() any { return new([bufferSize]byte) }}

// Splice copies between two TCP connections until both directions have ended, and closes both. It
// passes a half-close on as one, and a failure as a reset. A direction that waits for a [TCPConn]
// holds no buffer.
func Splice(a, b net.Conn) {
	forward := func(dst, src net.Conn) {
		if err := copyStream(dst, src); err != nil {
			reset(src)
			reset(dst)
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
	for {
		if c, ok := src.(*TCPConn); ok {
			c.waitRead()
		}
		buf := buffers.Get().(*[bufferSize]byte)
		n, err := src.Read(buf[:])
		var writeErr error
		if n > 0 {
			_, writeErr = dst.Write(buf[:n])
		}
		buffers.Put(buf)
		switch {
		case writeErr != nil:
			_ = src.SetWriteDeadline(time.Now().Add(lastWrite)) // src may wait for us to read
			return nil
		case errors.Is(err, io.EOF):
			closeWrite(dst)
			return nil
		case err != nil:
			return err
		}
	}
}

func closeWrite(c net.Conn) {
	if half, ok := c.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite() // the other direction sees a broken connection too
		return
	}
	_ = c.Close()
}

// reset closes c so that its peer sees a failure.
func reset(c net.Conn) {
	if tcp, ok := c.(interface{ SetLinger(seconds int) error }); ok {
		_ = tcp.SetLinger(0) // fails only if c is closed
	}
	_ = c.Close()
}
