package netstack

import (
	"errors"
	"io"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"
)

// A hostPair copies between a connection of a stack and one of the host. Data goes
// directly from one socket's memory to the other's. An idle direction costs one parked
// goroutine.
type hostPair struct {
	ep    tcpip.Endpoint
	queue *waiter.Queue // of ep's events
	far   hostEnd
	ended directions
}

// directions counts the ended directions of a connection. Both ends are closed right
// after the second, which therefore needs no half-close.
type directions struct{ ended atomic.Int32 }

// end records the end of a direction, and reports whether it was the second.
func (d *directions) end() (last bool) { return d.ended.Add(1) == 2 }

// resetDelay is how long the host's socket may accept data that the stack's end sent
// before it was reset.
const resetDelay = 2 * time.Second

// readEvents signal that a Read of an endpoint would not block.
const readEvents = waiter.ReadableEvents | waiter.EventErr | waiter.EventHUp

var errReset = errors.New("the stack's end reset the connection")

// upload copies from the stack's end to the host's. It returns nil at the end of that
// direction, otherwise the error that broke the connection.
func (c *hostPair) upload(raw syscall.RawConn) error {
	entry, readable := waiter.NewChannelEntry(readEvents)
	c.queue.EventRegister(&entry)
	defer c.queue.EventUnregister(&entry)
	// While the host's socket is full, a reset of the stack's end would go unnoticed.
	look := func(waiter.EventMask) {
		if broken(c.ep) {
			_ = c.far.SetWriteDeadline(time.Now().Add(resetDelay))
		}
	}
	failure := waiter.NewFunctionEntry(waiter.EventErr|waiter.EventHUp, look)
	c.queue.EventRegister(&failure)
	defer c.queue.EventUnregister(&failure)
	look(0)
	var (
		w    fdWriter
		terr tcpip.Error
	)
	// The runtime calls it again when the host's socket is writable.
	pass := func(fd uintptr) bool {
		w = fdWriter{fd: int(fd)}
		var res tcpip.ReadResult
		res, terr = c.ep.Read(&w, tcpip.ReadOptions{})
		growReceiveBuffer(c.ep, res.Count)
		flowOf(c.far).Count(res.Count)
		return !w.full
	}
	for {
		err := raw.Write(pass)
		switch _, wait := terr.(*tcpip.ErrWouldBlock); {
		case err != nil:
			return err
		case w.err != nil:
			return w.err
		case wait:
			<-readable
		case isEnd(c.ep, terr):
			return c.endUpload()
		case terr != nil:
			return errReset
		}
	}
}

// endUpload passes the end of the upload on to the host's end (half-close).
func (c *hostPair) endUpload() error {
	if c.ended.end() {
		return nil
	}
	if err := c.far.CloseWrite(); err != nil && !errors.Is(err, unix.ENOTCONN) {
		return err
	}
	return nil
}

// isEnd reports whether err, returned by a Read, means that the far end has closed its
// direction. gVisor reports a reset only once, maybe to the other direction, and then
// returns the same error as for an end.
func isEnd(ep tcpip.Endpoint, err tcpip.Error) bool {
	_, ok := err.(*tcpip.ErrClosedForReceive)
	return ok && !broken(ep)
}

// broken reports whether a connection was reset or has timed out.
func broken(ep tcpip.Endpoint) bool { return tcp.EndpointState(ep.State()) == tcp.StateError }

// An fdWriter writes to a non-blocking socket.
type fdWriter struct {
	fd   int
	full bool  // the socket's buffer is full
	err  error // the connection is broken
}

// Write implements [io.Writer].
func (w *fdWriter) Write(b []byte) (n int, err error) {
	for n < len(b) {
		m, err := unix.Write(w.fd, b[n:])
		switch {
		case err == nil:
			n += m
		case errors.Is(err, unix.EINTR):
		case errors.Is(err, unix.EAGAIN):
			w.full = true
			return n, err
		default:
			w.err = os.NewSyscallError("write", err)
			return n, err
		}
	}
	return n, nil
}

// download copies from the host's end to the stack's, like upload.
func (c *hostPair) download(raw syscall.RawConn) error {
	entry, writable := waiter.NewChannelEntry(waiter.WritableEvents | waiter.EventErr | waiter.EventHUp)
	c.queue.EventRegister(&entry)
	defer c.queue.EventUnregister(&entry)
	var (
		r     fdReader
		terr  tcpip.Error
		ended bool
	)
	// The runtime calls it again when the host's socket is readable.
	pass := func(fd uintptr) bool {
		r, terr = fdReader{fd: int(fd)}, nil
		r.left, ended, r.err = pendingBytes(r.fd)
		if r.left == 0 {
			return ended || r.err != nil
		}
		var n int64
		n, terr = c.ep.Write(&r, tcpip.WriteOptions{})
		flowOf(c.far).Count(int(n))
		return true
	}
	for {
		err := raw.Read(pass)
		switch _, wait := terr.(*tcpip.ErrWouldBlock); {
		case err != nil:
			return err
		case r.err != nil:
			return r.err
		case wait:
			<-writable
		case terr != nil:
			return errReset
		case ended:
			return c.endDownload()
		}
	}
}

// endDownload passes the end of the download on to the stack's end (half-close).
func (c *hostPair) endDownload() error {
	if !c.ended.end() && c.ep.Shutdown(tcpip.ShutdownWrite) != nil {
		return errReset
	}
	return nil
}

// pendingBytes returns how many bytes can be read from a socket without waiting. If
// there are none, ended reports whether the far end has closed its direction.
func pendingBytes(fd int) (n int, ended bool, err error) {
	switch n, err = rawPeek(fd); {
	case err == nil:
		return n, n == 0, nil
	case errors.Is(err, unix.EAGAIN), errors.Is(err, unix.EINTR):
		return 0, false, nil
	default:
		return 0, false, os.NewSyscallError("read", err)
	}
}

// An fdReader reads the pending bytes of a socket.
type fdReader struct {
	fd, left int
	err      error
}

// Len implements [tcpip.Payloader].
func (r *fdReader) Len() int { return r.left }

// Read implements [io.Reader].
func (r *fdReader) Read(b []byte) (int, error) {
	if len(b) == 0 {
		return 0, nil // gVisor calls Read without a buffer to check for io.EOF
	}
	for {
		n, err := unix.Read(r.fd, b)
		switch {
		case err == nil && n > 0:
			r.left -= n
			return n, nil
		case errors.Is(err, unix.EINTR):
		case err == nil:
			r.err = io.ErrUnexpectedEOF
			return 0, r.err
		default:
			r.err = os.NewSyscallError("read", err)
			return 0, r.err
		}
	}
}
