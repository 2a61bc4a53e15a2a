package netstack

import (
	"errors"
	"io"
	"net"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// splice copies between a and b until both directions have ended or one fails, and
// closes both. If one direction ends, it closes only that direction of the other
// connection (half-close). It passes on a reset as a reset. Idle connections need no
// buffer if they are host sockets or [stackConn]s. Closing either connection ends
// splice.
func splice(a, b net.Conn) {
	there, back := func() { spliceHalf(b, a) }, func() { spliceHalf(a, b) }
	if p, reset, ok := pairOf(a, b); ok {
		there, back = func() { p.half(p.upload, reset) }, func() { p.half(p.download, reset) }
	}
	x, isHost := a.(hostEnd)
	if y, ok := b.(hostEnd); ok && isHost {
		var ended directions
		there, back = func() { spliceSockets(y, x, &ended) }, func() { spliceSockets(x, y, &ended) }
	}
	var both sync.WaitGroup
	both.Go(back)
	there()
	both.Wait()
	_ = a.Close()
	_ = b.Close()
}

// spliceSockets copies from one socket of the kernel to another, and resets both if that
// fails.
func spliceSockets(to, from hostEnd, ended *directions) {
	if copySocket(to, from, ended) != nil {
		resetFar(from)
		resetFar(to)
	}
}

// pairOf returns a hostPair of the two connections, and a function that resets both. ok
// is false unless one is a [stackConn] and the other a TCP socket of the host.
func pairOf(a, b net.Conn) (p *hostPair, reset func(), ok bool) {
	stack, ok := a.(*stackConn)
	if !ok {
		a, b = b, a
		stack, ok = a.(*stackConn)
	}
	far, isHost := b.(hostEnd)
	if !ok || !isHost {
		return nil, nil, false
	}
	return &hostPair{ep: stack.ep, queue: stack.queue, far: far}, func() { stack.reset(); resetFar(far) }, true
}

// half copies one direction, and resets both connections if that fails.
func (p *hostPair) half(direction func(syscall.RawConn) error, reset func()) {
	raw, err := p.far.SyscallConn()
	if err == nil {
		err = direction(raw)
	}
	if err != nil {
		reset()
	}
}

// spliceHalf copies from one connection to the other.
func spliceHalf(to, from net.Conn) {
	src := newPooledReader(from)
	for {
		buf, n, err := src.read()
		if n > 0 {
			_, werr := to.Write(buf[:n])
			err = errors.Join(err, werr)
		}
		if buf != nil {
			copyBuffers.Put(buf)
		}
		switch {
		case err == nil:
		case errors.Is(err, io.EOF):
			if closeWrite(to) == nil {
				return
			}
			fallthrough
		default:
			resetConn(from)
			resetConn(to)
			return
		}
	}
}

// closeWrite closes c for writing (half-close).
func closeWrite(c net.Conn) error {
	h, ok := c.(interface{ CloseWrite() error })
	if !ok {
		return errors.ErrUnsupported
	}
	return h.CloseWrite()
}

// resetConn closes c with a reset.
func resetConn(c net.Conn) {
	switch c := c.(type) {
	case *stackConn:
		c.reset()
	case hostEnd:
		_ = c.SetLinger(0)
		_ = c.Close()
	default:
		_ = c.Close()
	}
}

// A pooledReader reads into one of copyBuffers, which it borrows only when there is
// data to read.
type pooledReader struct {
	conn  net.Conn
	stack *stackConn      // conn, if it is a stackConn
	raw   syscall.RawConn // of conn, if it is a host socket
}

func newPooledReader(c net.Conn) pooledReader {
	r := pooledReader{conn: c}
	switch c := c.(type) {
	case *stackConn:
		r.stack = c
	case hostEnd:
		if raw, err := c.SyscallConn(); err == nil {
			r.raw = raw
		}
	}
	return r
}

// read waits for data. The caller returns buf to copyBuffers, unless it is nil.
func (r *pooledReader) read() (buf *[copyBufferSize]byte, n int, err error) {
	if r.raw != nil {
		return r.readRaw()
	}
	if r.stack != nil {
		r.stack.waitRead()
	}
	buf = copyBuffers.Get().(*[copyBufferSize]byte)
	n, err = r.conn.Read(buf[:])
	return buf, n, err
}

func (r *pooledReader) readRaw() (buf *[copyBufferSize]byte, n int, err error) {
	rerr := r.raw.Read(func(fd uintptr) (done bool) {
		buf = copyBuffers.Get().(*[copyBufferSize]byte)
		for {
			n, err = unix.Read(int(fd), buf[:])
			if !errors.Is(err, unix.EINTR) {
				break
			}
		}
		if errors.Is(err, unix.EAGAIN) {
			copyBuffers.Put(buf)
			buf, n, err = nil, 0, nil
			return false
		}
		return true
	})
	switch {
	case rerr != nil:
		return buf, 0, rerr
	case err != nil:
		return buf, 0, err
	case n == 0:
		return buf, 0, io.EOF
	}
	return buf, n, nil
}
