package netstack

import (
	"bytes"
	"errors"
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/splice"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// A side is one TCP connection of a stack.
type side struct {
	ep    tcpip.Endpoint
	queue waiter.Queue
	entry waiter.Entry
	in    *copier // reads from it
	out   *copier // writes to it
}

// CloseWrite, Close, Reset and Status make a side an end of a [splice.Pair].
func (s *side) CloseWrite() error { return stacklink.ToError(s.ep.Shutdown(tcpip.ShutdownWrite)) }
func (s *side) Close() error      { s.ep.Close(); return nil }
func (s *side) Reset()            { s.ep.Abort() }

func (s *side) Status() splice.Status { return stacklink.StatusOf(s.ep) }

// NotifyEvent implements [waiter.EventListener]. It is called with locks of gVisor
// held.
func (s *side) NotifyEvent(events waiter.EventMask) {
	if events&readEvents != 0 {
		s.in.wake()
	}
	if events&writeEvents != 0 {
		s.out.wake()
	}
}

// A stackPair copies between two endpoints, with a copier for each direction. While there is
// nothing to copy it has no goroutine.
type stackPair struct {
	splice.Pair
	up, down copier
	pool     *pool
	done     func() // called once, when both sides are closed
}

// newStackPair takes ownership of two sides.
func newStackPair(front, back *side) *stackPair {
	c := &stackPair{A: front, B: back}
	c.up.init(c, front, back, splice.SideB)
	c.down.init(c, back, front, splice.SideA)
	return c
}

// carry begins to copy. It calls done when both directions have ended or one side is reset.
func (c *stackPair) carry(pool *pool, done func()) {
	c.pool, c.done = pool, done
	copiers := [...]*copier{&c.up, &c.down}
	for _, p := range copiers {
		p.from.entry.Init(p.from, readEvents|writeEvents)
		p.from.queue.EventRegister(&p.from.entry)
	}
	// Data may have arrived before the listeners were registered.
	for _, p := range copiers {
		if p.from.ep.Readiness(readEvents) != 0 {
			p.wake()
		}
	}
}

func (c *stackPair) reset() { c.Reset() }

// States of a copier.
const (
	copierIdle uint32 = iota
	copierRuns
	copierWoken // woken while running: it must check for data again
	copierEnded // the direction has ended
)

// A copier copies one direction of a connection. It needs a goroutine only while there
// is data to copy.
type copier struct {
	conn     *stackPair
	from, to *side
	dst      splice.Side // of to
	state    atomic.Uint32

	// Only the goroutine that runs the copier uses these:
	budget splice.CopyBuffer
	buf    *[]byte // borrowed, so that idle connections need none; nil if rest is empty
	rest   []byte  // read but not yet written
}

func (p *copier) init(c *stackPair, from, to *side, dst splice.Side) {
	p.conn, p.from, p.to, p.dst = c, from, to, dst
	from.in, to.out = p, p
	p.budget.Init()
}

// wake makes the copier check for data.
func (p *copier) wake() {
	if p.claim() {
		p.conn.pool.start(p)
	}
}

// claim reports whether the caller must run the copier. A running copier checks for new
// data itself, and one that has ended has nothing left to do.
func (p *copier) claim() bool {
	for {
		switch p.state.Load() {
		case copierIdle:
			if p.state.CompareAndSwap(copierIdle, copierRuns) {
				return true
			}
		case copierRuns:
			if p.state.CompareAndSwap(copierRuns, copierWoken) {
				return false
			}
		default:
			return false
		}
	}
}

// run implements [job].
func (p *copier) run() {
	for {
		p.state.Store(copierRuns)
		if err := p.copy(); !errors.Is(err, errStackWaits) {
			p.state.Store(copierEnded)
			p.finish(err)
			return
		}
		if p.state.CompareAndSwap(copierRuns, copierIdle) {
			return
		}
	}
}

// copy copies until a side blocks. It returns errStackWaits, or an error for [splice.Pair.Finish].
func (p *copier) copy() error {
	for {
		if len(p.rest) == 0 {
			if err := p.read(); err != nil {
				return err
			}
		}
		n, err := writeEndpoint(p.to.ep, bytes.NewReader(p.rest))
		p.rest = p.rest[n:]
		p.conn.Copied(n)
		if err != nil {
			return err
		}
	}
}

// read fills the buffer, and keeps it only if there is data.
func (p *copier) read() error {
	p.release()
	p.buf = budget.BorrowBuffer(p.budget.Large())
	p.budget.Hold(len(*p.buf))
	w := tcpip.SliceWriter(*p.buf)
	n, err := readEndpoint(p.from.ep, &w)
	p.rest = (*p.buf)[:n]
	p.budget.Moved(n)
	if err != nil {
		p.release()
	}
	return err
}

// finish ends the direction, and after the second one the connection.
func (p *copier) finish(why error) {
	p.release()
	p.budget.Close()
	if p.conn.Finish(p.dst, why) {
		p.conn.Wait()
		p.from.queue.EventUnregister(&p.from.entry)
		p.to.queue.EventUnregister(&p.to.entry)
		p.conn.done()
	}
}

func (p *copier) release() {
	if p.buf != nil {
		budget.ReturnBuffer(p.buf)
		p.budget.Hold(0)
		p.buf, p.rest = nil, nil
	}
}
