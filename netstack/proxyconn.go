package netstack

import (
	"bytes"
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip"
)

// loopBytes is the number of bytes that a connection carries on the loop. They fit the send
// buffer of an endpoint, so the loop never has to keep data that it has read.
const loopBytes = 64 << 10

// errBulk means that a connection has to go on outside the loop.
var errBulk = errors.New("too much data for the event loop")

// A proxyConn joins a client's connection to a socket of the kernel. It begins on the
// [eventLoop]. After loopBytes, or when the socket is full, it gets a goroutine for each
// direction: bulk transfers use all cores, and do not delay new connections.
type proxyConn struct {
	client clientConn
	hostPair
	raw  syscall.RawConn // of far
	pool *pool
	done func()      // called once, when both ends are closed
	dead atomic.Bool // reset

	copied               int  // bytes, in both directions
	uploaded, downloaded bool // the direction has ended
}

// join sets the two ends. The client's handshake is complete.
func (c *proxyConn) join(far hostEnd) {
	c.ep, c.queue, c.far = c.client.ep, &c.client.queue, far
	c.raw, _ = far.SyscallConn() // a hostSocket always has one
}

// carry begins to copy. It calls done when both directions have ended or one end is reset.
func (c *proxyConn) carry(pool *pool, done func()) {
	c.pool, c.done = pool, done
	c.client.socketEvent.Store(true)
	c.client.next = c.step
	c.step()
}

// step copies the data that has arrived at either end.
func (c *proxyConn) step() {
	var err error
	if closed := c.raw.Control(func(fd uintptr) { err = c.copyArrived(int(fd)) }); closed != nil {
		err = closed
	}
	switch {
	case errors.Is(err, errBulk):
		c.client.leave()
		c.pool.start(c)
	case err != nil:
		c.reset()
		c.client.leave()
		c.done()
	case c.uploaded && c.downloaded:
		c.client.close()
		_ = c.far.Close()
		c.done()
	}
}

func (c *proxyConn) copyArrived(fd int) error {
	before := c.copied
	err := c.uploadArrived(fd)
	switch {
	case err != nil:
	case before == 0 && c.copied > 0:
		// A server on this machine may have answered this first request by the next turn.
		// Its socket then never joins the poller.
		c.client.wake()
	case c.client.socketEvent.Swap(false):
		err = c.downloadArrived(fd)
	}
	if errors.Is(err, errBulk) && c.client.watched {
		c.client.loop.sockets.unwatch(fd)
	}
	return err
}

// uploadArrived copies from the endpoint to the socket until the endpoint has no more data.
func (c *proxyConn) uploadArrived(fd int) error {
	for !c.uploaded {
		w := fdWriter{fd: fd}
		res, terr := c.ep.Read(&w, tcpip.ReadOptions{})
		c.copied += res.Count
		switch _, wait := terr.(*tcpip.ErrWouldBlock); {
		case w.err != nil:
			return w.err
		case w.full, c.copied >= loopBytes:
			return errBulk
		case wait:
			return nil
		case isEnd(c.ep, terr):
			c.uploaded = true
			return c.endUpload()
		case terr != nil:
			return errReset
		}
	}
	return nil
}

// downloadArrived copies from the socket to the endpoint until the socket has no more data.
func (c *proxyConn) downloadArrived(fd int) error {
	buf := c.client.loop.readBuffer()
	for !c.downloaded {
		if c.copied >= loopBytes {
			return errBulk
		}
		n, err := unix.Read(fd, buf)
		switch {
		case errors.Is(err, unix.EINTR):
		case errors.Is(err, unix.EAGAIN):
			if c.client.watch(fd, socketReadable) != nil {
				return errBulk // Go's poller may have room
			}
			return nil
		case err != nil:
			return os.NewSyscallError("read", err)
		case n == 0:
			c.downloaded = true
			return c.endDownload()
		default:
			c.copied += n
			if written, _ := c.ep.Write(bytes.NewReader(buf[:n]), tcpip.WriteOptions{}); written != int64(n) {
				return errReset
			}
		}
	}
	return nil
}

// run copies the directions that have not ended, outside the loop. It implements [job].
func (c *proxyConn) run() {
	var upload sync.WaitGroup
	if !c.uploaded {
		upload.Add(1)
		c.pool.start(jobFunc(func() {
			defer upload.Done()
			c.half(c.upload, c.reset)
		}))
	}
	if !c.downloaded {
		c.half(c.download, c.reset)
	}
	upload.Wait()
	if !c.dead.Load() {
		c.ep.Close()
		_ = c.far.Close()
	}
	c.done()
}

// reset resets both ends, which ends the copying. Any goroutine may call it.
func (c *proxyConn) reset() {
	if c.dead.Swap(true) {
		return
	}
	c.ep.Abort()
	resetFar(c.far)
	c.client.wake()
}

// resetFar closes a socket of the host with a reset.
func resetFar(far hostEnd) {
	_ = far.SetLinger(0)
	_ = far.Close()
}
