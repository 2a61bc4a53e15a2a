package netstack

import (
	"errors"
	"io"
	"sync"
)

// loopBytes is the number of bytes after which a connection leaves the loop.
const loopBytes = 64 << 10

// errBulk means that a connection has to go on outside the loop.
var errBulk = errors.New("too much data for the event loop")

// A proxyConn joins a client's connection to a socket of the kernel. It begins on the
// [eventLoop]. After loopBytes, or when an end is full, it gets a goroutine for each
// direction: bulk transfers use all cores, and do not delay new connections.
type proxyConn struct {
	client clientConn
	hostPair
	pool *pool
	done func() // called once, when both ends are closed

	copied               int  // bytes on the loop, in both directions
	uploaded, downloaded bool // the direction has ended on the loop
}

// join sets the two ends. The client's handshake is complete, and far is abortive.
func (c *proxyConn) join(far hostEnd) {
	c.A = &c.client.side
	c.hostPair.join(c.client.ep, &c.client.queue, far)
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
	var bulk bool
	err := c.raw.Control(func(fd uintptr) {
		bulk = c.copyArrived(int(fd))
		if bulk && c.client.watched {
			c.client.loop.sockets.unwatch(int(fd))
		}
	})
	if err != nil { // the socket was closed
		c.Reset()
	}
	switch {
	case c.Closed():
		c.client.leaveWhenClosed()
		c.release()
		c.done()
	case bulk:
		c.client.leave()
		c.pool.start(c)
	}
}

// copyArrived copies until neither end has more data. It reports whether the connection has to
// leave the loop.
func (c *proxyConn) copyArrived(fd int) (bulk bool) {
	before := c.copied
	if err := c.advance(c.upload, fd, c.B, &c.uploaded); err != nil && !errors.Is(err, errStackWaits) {
		return true
	}
	if before == 0 && c.copied > 0 {
		// A server on this machine may have answered this first request by the next turn.
		// Its socket then never joins the poller.
		c.client.wake()
		return false
	}
	if !c.client.socketEvent.Swap(false) {
		return false
	}
	err := c.advance(c.download, fd, c.A, &c.downloaded)
	if errors.Is(err, errSocketWaits) {
		err = c.client.watch(fd, socketReadable) // if that fails, Go's poller may have room
	}
	return err != nil
}

// advance copies the direction that writes to dst. It returns nil if that has ended, and otherwise
// errBulk, errSocketWaits or errStackWaits.
func (c *proxyConn) advance(move mover, fd int, dst io.Closer, ended *bool) error {
	for !*ended {
		if c.copied >= loopBytes {
			return errBulk
		}
		n, err := move(fd)
		c.copied += n
		if errors.Is(err, errSocketWaits) || errors.Is(err, errStackWaits) {
			return err
		}
		if err != nil {
			*ended = true
			c.Finish(dst, err)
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
			c.Finish(c.B, c.copyUp())
		}))
	}
	if !c.downloaded {
		c.Finish(c.A, c.copyDown())
	}
	upload.Wait()
	c.release()
	c.done()
}

// reset resets both ends, which ends the copying. Any goroutine may call it.
func (c *proxyConn) reset() {
	c.Reset()
	c.client.wake()
}
