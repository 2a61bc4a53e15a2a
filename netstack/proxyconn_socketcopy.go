package netstack

import (
	"errors"
	"io"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/flowlog"
)

// spliceFlags are the flags for splice(2).
const spliceFlags = unix.SPLICE_F_MOVE | unix.SPLICE_F_NONBLOCK

// A socketCopy copies one direction between two sockets of the kernel. Small amounts go
// through a buffer, which takes the fewest system calls, and large ones through a pipe,
// which avoids copying. It needs either only while there is data, and allocates no
// memory for it.
type socketCopy struct {
	from, to syscall.RawConn
	flows    [2]*flowlog.Conn // of the two sockets; may be nil
	err      error            // of the last system call; io.EOF: the direction has ended
	bulk     bool             // the last read filled a buffer, or half of one from a pipe
	noSplice bool             // the socket does not support splice, like those of Multipath TCP

	buf  *[copyBufferSize]byte // nil if rest is empty
	rest []byte                // read and not yet written
	pipe *pipe                 // nil if left is 0
	left int                   // bytes in pipe
}

// copySocket copies until the direction has ended, and closes to for writing
// (half-close). An error means that the connection is broken. The caller closes both
// sockets when both directions have ended.
func copySocket(to, from hostEnd, ended *directions) error {
	c := &socketCopy{flows: [...]*flowlog.Conn{flowOf(from), flowOf(to)}}
	var err error
	if c.from, err = from.SyscallConn(); err != nil {
		return err
	}
	if c.to, err = to.SyscallConn(); err != nil {
		return err
	}
	defer c.release()
	fill, drain := c.fill, c.drain // once, because each method value allocates
	for {
		if err := errors.Join(c.from.Read(fill), c.err); err != nil {
			if !errors.Is(err, io.EOF) {
				return err
			}
			if ended.end() {
				return nil
			}
			return to.CloseWrite()
		}
		for len(c.rest)+c.left > 0 {
			if err := errors.Join(c.to.Write(drain), c.err); err != nil {
				return err
			}
		}
	}
}

// fill reads once. It returns false if there is nothing to read yet.
func (c *socketCopy) fill(fd uintptr) bool {
	if c.bulk && c.pipe == nil && !c.noSplice {
		c.pipe = pipes.get()
	}
	var n int
	var err error
	if c.pipe != nil {
		var moved int64
		moved, err = unix.Splice(int(fd), nil, c.pipe.write, nil, pipeSize, spliceFlags)
		n = max(int(moved), 0)
		c.left, c.bulk = n, n >= copyBufferSize/2 || err != nil
	} else {
		if c.buf == nil {
			c.buf = copyBuffers.Get().(*[copyBufferSize]byte)
		}
		n, err = unix.Read(int(fd), c.buf[:])
		n = max(n, 0)
		c.rest, c.bulk = c.buf[:n], n == copyBufferSize || c.bulk && err != nil
	}
	switch {
	case errors.Is(err, unix.EINTR):
	case errors.Is(err, unix.EAGAIN):
		c.release()
		return false
	case errors.Is(err, unix.EINVAL) && c.pipe != nil:
		c.noSplice = true
		c.release()
	case err != nil:
		c.err = os.NewSyscallError("read", err)
	case n == 0:
		c.err = io.EOF
	}
	return true
}

// drain writes as much as possible. It returns false if there is no room yet.
func (c *socketCopy) drain(fd uintptr) bool {
	var n int
	var err error
	if c.left > 0 {
		var moved int64
		moved, err = unix.Splice(c.pipe.read, nil, int(fd), nil, c.left, spliceFlags)
		n = max(int(moved), 0)
		c.left -= n
	} else {
		n, err = unix.Write(int(fd), c.rest)
		n = max(n, 0)
		c.rest = c.rest[n:]
	}
	for _, flow := range c.flows {
		flow.Count(n)
	}
	switch {
	case err == nil, errors.Is(err, unix.EINTR):
	case errors.Is(err, unix.EAGAIN):
		return false
	default:
		c.err = os.NewSyscallError("write", err)
	}
	return true
}

// release returns buffer and pipe.
func (c *socketCopy) release() {
	if c.buf != nil {
		copyBuffers.Put(c.buf)
		c.buf, c.rest = nil, nil
	}
	if c.pipe != nil {
		pipes.put(c.pipe, c.left)
		c.pipe, c.left = nil, 0
	}
}
