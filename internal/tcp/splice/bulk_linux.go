package splice

import (
	"cmp"
	"errors"
	"net"
	"os"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

const (
	spliceFlags = unix.SPLICE_F_MOVE | unix.SPLICE_F_NONBLOCK
	// minBulk is the number of bytes below which a read and a write cost less than a pipe.
	minBulk = budget.StreamBuffer / 2
)

// A bulkCopy moves data from one socket to another through a pipe, without copying it (splice(2)).
// It holds the pipe only while there is data.
type bulkCopy struct {
	pair    *Pair
	buffers *streamBuffers
	writes  *Writes
	pipe    *pipe
	left    int   // bytes in pipe
	bulk    bool  // the pipe is still worth its cost
	err     error // for [Pair.Finish]
}

// copyBulk is the fast case of copyStream for two TCP sockets. It returns nil when the caller has to
// go on with a buffer.
func (p *Pair) copyBulk(dst, src net.Conn, buffers *streamBuffers, writes *Writes) error {
	from, isSocket := src.(budget.LazyTCPSocket)
	to, toSocket := dst.(budget.LazyTCPSocket)
	if !isSocket || !toSocket {
		return nil
	}
	in, out := rawConn(from), rawConn(to)
	c := &bulkCopy{pair: p, buffers: buffers, writes: writes, bulk: true}
	defer c.release()
	fill, drain := c.fill, c.drain // once, because each method value allocates
	for c.bulk && c.err == nil {
		if err := in.Read(fill); err != nil {
			return err
		}
		for c.left > 0 && c.err == nil {
			if err := out.Write(drain); err != nil {
				return WriteError{err}
			}
		}
	}
	return c.err
}

// fill reads once. It returns false if there is nothing to read yet.
//
// splice(2) does not pass an urgent byte. There it returns EAGAIN, or 0 if a FIN waits behind that byte. So only the caller's
// read can tell that the stream has ended.
func (c *bulkCopy) fill(fd uintptr) bool {
	if c.pipe == nil {
		c.pipe = pipes.get()
	}
	if c.pipe == nil {
		c.bulk = false
		return true
	}
	n, err := unix.Splice(int(fd), nil, c.pipe.write, nil, int(c.buffers.own.allowed.Load()), spliceFlags)
	switch {
	case errors.Is(err, unix.EINTR):
	case errors.Is(err, unix.EAGAIN):
		c.release()
		c.bulk = poll(fd, unix.POLLPRI)&unix.POLLPRI == 0
		return !c.bulk
	case errors.Is(err, unix.EINVAL), err == nil && n == 0: // EINVAL: a socket of Multipath TCP, for example
		c.bulk = false
	case err != nil:
		c.err = os.NewSyscallError("splice", err)
	default:
		c.left, c.bulk = int(n), n >= minBulk
		c.buffers.own.Hold(c.left)
		c.buffers.moved(c.left)
	}
	return true
}

// drain writes once. It returns false if there is no room yet.
func (c *bulkCopy) drain(fd uintptr) bool {
	c.writes.Begin()
	n, err := unix.Splice(c.pipe.read, nil, int(fd), nil, c.left, spliceFlags)
	if err == nil && int(n) < c.left {
		err = shortWriteError(int(fd))
	}
	c.writes.End(err)
	switch {
	case errors.Is(err, unix.EINTR):
	case errors.Is(err, unix.EAGAIN):
		return false
	case err != nil:
		c.err = WriteError{os.NewSyscallError("splice", err)}
	default:
		c.left -= int(n)
		c.pair.Copied(int(n))
	}
	return true
}

// shortWriteError returns the error of a socket that has taken only a part of a pipe's data, or nil if the socket was just
// full. splice(2) sends that data in several steps. If a reset arrives between two steps, splice consumes the socket's
// error, and returns only the number of bytes.
func shortWriteError(fd int) error {
	if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err != nil || info.State != unix.BPF_TCP_CLOSE {
		return nil
	}
	return cmp.Or(socketError(uintptr(fd)), error(unix.ECONNRESET))
}

// release returns the pipe to its pool.
func (c *bulkCopy) release() {
	if c.pipe != nil {
		pipes.put(c.pipe, c.left)
		c.pipe, c.left = nil, 0
		c.buffers.own.Hold(0)
	}
}
