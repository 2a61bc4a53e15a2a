package netstack

import (
	"errors"
	"os"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/tcp/splice"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// errBulk means that a connection has to go on outside the loop.
var errBulk = errors.New("too much data for the event loop")

// A proxyConn joins a connection of a stack to a socket of the kernel. It is on the [eventLoop] while it exchanges small
// messages. While it carries bulk data, or when an end is full, it has a goroutine for each direction: bulk transfers
// use all cores, and do not delay the loop. Its [bulkMeter] decides.
//
//	           bulk data, or a full end
//	step  ──────────────────────────────▶  run
//	      ◀──────────────────────────────
//	         recall, after small messages
type proxyConn struct {
	hostPair
	near   *loopConn
	socket *hostSocket // inside far
	pool   *pool
	done   func() // called once, when both ends are closed
	meter  bulkMeter

	hasCopied            bool
	uploaded, downloaded bool // the direction has ended
}

// A socketEnd is a [hostSocket], or a connection that contains one.
type socketEnd interface {
	hostEnd
	self() *hostSocket
}

// join sets the two ends. The client's handshake is complete, and far is abortive.
func (c *proxyConn) join(client *clientConn, far socketEnd) {
	c.A, c.near, c.socket = &client.side, &client.loopConn, far.self()
	c.hostPair.join(client.ep, &client.queue, far)
}

// carry begins to copy, on the loop. It calls done when both directions have ended or one end is reset.
func (c *proxyConn) carry(pool *pool, done func()) {
	c.pool, c.done = pool, done
	c.socket.raw.notifyClose(c.near)
	c.startSteps()
}

// enter puts the connection on the loop, and copies there. Any goroutine may call it.
func (c *proxyConn) enter() {
	attach := func() {
		c.near.attach(stacklink.Unwrap(c.ep), c.queue)
		c.startSteps()
	}
	if !c.near.loop.post(jobFunc(attach)) { // the stack has ended
		c.Reset()
		c.end()
	}
}

func (c *proxyConn) startSteps() {
	c.limit, c.scratch = loopBytes, c.near.loop.message[:]
	c.near.socketEvent.Store(true)
	c.near.next = c.step
	c.step()
}

// step copies the data that has arrived at either end.
func (c *proxyConn) step() {
	if c.near.loop.closing {
		c.Reset()
	}
	var bulk bool
	err := c.raw.Control(func(fd uintptr) {
		bulk = c.copyArrived(int(fd))
		if bulk && c.near.watched {
			c.near.loop.sockets.unwatch(int(fd))
		}
	})
	if err != nil { // the socket was closed
		c.Reset()
	}
	switch {
	case c.Closed():
		c.near.leaveWhenClosed()
		c.end()
	case bulk:
		c.near.leave()
		c.pool.start(c)
	}
}

// copyArrived copies until neither end has more data. It reports whether the connection has to
// leave the loop.
func (c *proxyConn) copyArrived(fd int) (bulk bool) {
	hadCopied := c.hasCopied
	if err := c.advance(toSocket, fd); err != nil && !errors.Is(err, errStackWaits) {
		return true
	}
	if c.hasCopied && !hadCopied {
		// A server on this machine may have answered this first request by the next turn.
		// Its socket then never joins the poller.
		c.near.wake()
		return false
	}
	if !c.near.socketEvent.Swap(false) {
		return false
	}
	err := c.advance(toStack, fd)
	if errors.Is(err, errSocketWaits) {
		err = c.near.watch(fd, socketReadable) // if that fails, Go's poller may have room
	}
	return err != nil
}

// advance copies one direction. It returns nil if that has ended, and otherwise errBulk, errSocketWaits or errStackWaits.
func (c *proxyConn) advance(d direction, fd int) error {
	for !*c.ended(d) {
		n, err := c.move(d, fd)
		c.near.loop.allowance -= n
		c.hasCopied = c.hasCopied || n > 0
		isBulk := c.meter.record(n, d) >= loopBytes
		switch {
		case errors.Is(err, errSocketWaits), errors.Is(err, errStackWaits):
			return err
		case err != nil:
			c.finish(d, err)
		case isBulk:
			return errBulk
		case d == toStack && c.reader.hasEmptied() && c.near.watched && !c.near.readOn.Load():
			return errSocketWaits // further data causes an event
		}
	}
	return nil
}

func (c *proxyConn) move(d direction, fd int) (int, error) {
	if d == toSocket {
		return c.upload(fd)
	}
	return c.download(fd)
}

func (c *proxyConn) ended(d direction) *bool {
	if d == toSocket {
		return &c.uploaded
	}
	return &c.downloaded
}

// finish ends a direction. why is as for [splice.Pair.Finish].
func (c *proxyConn) finish(d direction, why error) {
	*c.ended(d) = true
	if d == toSocket {
		c.Finish(splice.SideB, why)
	} else {
		c.Finish(splice.SideA, why)
	}
}

// run copies outside the loop, until the connection ends or returns to the loop. It implements [job].
func (c *proxyConn) run() {
	c.limit, c.scratch = 0, nil
	for {
		c.meter.fill()
		c.copyBoth()
		switch {
		case c.uploaded && c.downloaded:
			c.Wait()
			c.end()
			return
		case c.socket.raw.leavePoller():
			c.enter()
			return
		}
		_ = c.socket.SetDeadline(time.Time{}) // if the socket is closed, the directions find that out
	}
}

// copyBoth copies the directions that have not ended, until they end or are recalled.
func (c *proxyConn) copyBoth() {
	var upload sync.WaitGroup
	if !c.uploaded {
		upload.Add(1)
		c.pool.start(jobFunc(func() {
			defer upload.Done()
			c.copyOne(toSocket, c.copyUp)
		}))
	}
	if !c.downloaded {
		c.copyOne(toStack, c.copyDown)
	}
	upload.Wait()
}

// copyOne copies one direction by calling repeat, which is copyUp or copyDown.
func (c *proxyConn) copyOne(d direction, repeat func(mover) error) {
	err := repeat(func(fd int) (int, error) {
		n, err := c.move(d, fd)
		if c.meter.record(n, d) == 0 {
			c.recall()
		}
		return n, err
	})
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		c.finish(d, err)
	}
}

// recall makes both directions stop outside the loop. The deadline ends each use of the socket, and the event makes a
// direction that waits for the endpoint try the socket.
func (c *proxyConn) recall() {
	_ = c.socket.SetDeadline(time.Unix(1, 0)) // a closed socket stops them too
	c.queue.Notify(readEvents | writeEvents)
}

// end releases a connection whose ends are closed.
func (c *proxyConn) end() {
	c.release()
	c.done()
}

// reset resets both ends, which ends the copying. Any goroutine may call it.
func (c *proxyConn) reset() {
	c.Reset()
	c.near.wake()
}
