package netstack

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/tcp/splice"
)

// An fdWriter writes to a non-blocking socket.
type fdWriter struct {
	fd    int
	pair  *splice.Pair // whose end B is the socket
	limit int          // bytes after which it refuses further writes; 0: none
	total int
	waits error // errSocketWaits, if a write has stopped for that reason
	err   error // the connection is broken
}

// Write implements [io.Writer].
func (w *fdWriter) Write(b []byte) (n int, err error) {
	if w.limit > 0 && w.total >= w.limit {
		return 0, io.ErrShortWrite // gVisor keeps b, and reports only the earlier bytes
	}
	w.total += len(b)
	for n < len(b) {
		w.pair.Writes[splice.SideB].Begin()
		m, err := unix.Write(w.fd, b[n:])
		w.pair.Writes[splice.SideB].End(err)
		switch {
		case err == nil:
			n += m
		case errors.Is(err, unix.EINTR):
		case errors.Is(err, unix.EAGAIN):
			w.waits = errSocketWaits
			return n, err
		default:
			w.err = os.NewSyscallError("write", err)
			return n, err
		}
	}
	return n, nil
}

// messageBuffer is the size in bytes of the largest message that one system call passes from a socket to the loop. A
// connection whose endpoint is full may keep that much outside the budget.
const messageBuffer = 4 << 10

// An fdReader passes the data of a non-blocking socket to an endpoint, as a [tcpip.Payloader]. Call find before each
// write to the endpoint, and finish after it.
type fdReader struct {
	fd        int
	head      []byte // read from the socket, and not taken by the endpoint yet
	left      int    // bytes after head that wait in the socket
	isPartial bool   // the socket may have more than these
	err       error  // follows head
}

// find looks for data, at most limit bytes unless that is 0. Its error is errSocketWaits, [io.EOF] or the socket's.
//
// gVisor needs the length first, so find peeks. Bulk data then goes directly to gVisor's memory. For a message it is
// cheaper to save that system call and copy twice. So if scratch is not nil, the first read after a pause goes there.
func (r *fdReader) find(fd int, scratch []byte, limit int) error {
	afterPause := r.hasEmptied()
	r.fd, r.left, r.isPartial = fd, 0, true
	if len(r.head) > 0 {
		return nil
	}
	if r.err != nil {
		return r.err
	}
	if afterPause && scratch != nil {
		n, err := readSocket(fd, scratch)
		if r.head = scratch[:n]; n < len(scratch) {
			r.isPartial = false
			return err
		}
	}
	pending, err := pendingBytes(fd)
	r.left = min(pending, cmp.Or(limit, pending))
	r.isPartial = r.left < pending
	if len(r.head) == 0 {
		return err
	}
	if !errors.Is(err, errSocketWaits) && !errors.Is(err, io.EOF) {
		r.err = err // a socket reports it only once
	}
	return nil
}

// finish gives up the scratch buffer. It returns the socket's error, once the endpoint has all data before that.
func (r *fdReader) finish() error {
	if len(r.head) > 0 {
		r.head = bytes.Clone(r.head)
		return nil
	}
	r.head = nil
	return r.err
}

// hasEmptied reports whether the endpoint has taken all that the socket had at the last call of find.
func (r *fdReader) hasEmptied() bool { return !r.isPartial && r.Len() == 0 }

// Len implements [tcpip.Payloader].
func (r *fdReader) Len() int { return len(r.head) + r.left }

// Read implements [io.Reader].
func (r *fdReader) Read(b []byte) (int, error) {
	if len(b) == 0 || len(r.head) > 0 { // gVisor calls Read without a buffer to check for io.EOF
		n := copy(b, r.head)
		r.head = r.head[n:]
		return n, nil
	}
	return r.count(readSocket(r.fd, b))
}

// ReadVector implements [stacklink.VectorReader].
func (r *fdReader) ReadVector(buffers [][]byte) (int, error) {
	if len(r.head) > 0 {
		return r.Read(buffers[0])
	}
	return r.count(received(r.fd, func() (int, error) { return unix.Readv(r.fd, buffers) }))
}

// count records the result of a read of bytes that find has seen.
func (r *fdReader) count(n int, err error) (int, error) {
	if errors.Is(err, io.EOF) || errors.Is(err, errSocketWaits) {
		err = io.ErrUnexpectedEOF
	}
	r.left, r.err = r.left-n, err
	return n, err
}

// readSocket reads a non-blocking socket. Its error is errSocketWaits, [io.EOF] or the socket's.
func readSocket(fd int, b []byte) (int, error) {
	return received(fd, func() (int, error) { return unix.Read(fd, b) })
}

// pendingBytes returns how many bytes can be read from a socket without waiting. Its error is that of readSocket.
func pendingBytes(fd int) (int, error) {
	return received(fd, func() (int, error) { return rawPeek(fd) })
}

func received(fd int, read func() (int, error)) (int, error) {
	for {
		switch n, err := read(); {
		case err == nil && n > 0:
			return n, nil
		case err == nil:
			return 0, io.EOF
		case errors.Is(err, unix.EAGAIN):
			if !splice.IsBlockedByUrgent(fd) {
				return 0, errSocketWaits
			}
		case !errors.Is(err, unix.EINTR):
			return 0, os.NewSyscallError("read", err)
		}
	}
}
