package netstack

import (
	"bytes"
	"sync"
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/waiter"
)

// copyBufferSize is the size of a copy buffer, in bytes.
const copyBufferSize = 128 << 10

// copyBuffers lends buffers while there is data to copy, so that idle connections need
// none.
var copyBuffers = sync.Pool{New: func() any { return new([copyBufferSize]byte) }}

// A side is one TCP connection of a stack.
type side struct {
	ep    tcpip.Endpoint
	queue waiter.Queue
	entry waiter.Entry
	in    *copier // reads from it
	out   *copier // writes to it
}

// A proxiedConn is a client's connection that a balancer proxies. It has a side towards
// the client, a side towards the backend, and a copier for each direction. While there
// is nothing to copy it has no goroutine.
type proxiedConn struct {
	b           *Balancer
	entry       *backendConn // in the balancer's table
	front, back *side
	up, down    copier

	mu    sync.Mutex
	ended bool // both sides have been closed or reset
	open  int  // directions that have not ended
}

// proxy copies between two sides until both directions have ended or one fails. It
// takes ownership of the sides, and does not block.
func (b *Balancer) proxy(front, back *side, entry *backendConn) {
	c := &proxiedConn{b: b, entry: entry, front: front, back: back, open: 2}
	c.up.init(c, front, back)
	c.down.init(c, back, front)
	entry.owner = c
	if !b.conns.add(entry) {
		front.ep.Abort()
		back.ep.Abort()
		return
	}
	b.counters.connections.Add(1)
	for _, s := range []*side{front, back} {
		s.entry.Init(s, waiter.ReadableEvents|waiter.WritableEvents|waiter.EventErr|waiter.EventHUp)
		s.queue.EventRegister(&s.entry)
	}
	// Data may have arrived before the listeners were registered.
	for _, p := range []*copier{&c.up, &c.down} {
		if p.hasWork() {
			p.wake()
		}
	}
}

// NotifyEvent implements [waiter.EventListener]. It is called with locks of gVisor
// held.
func (s *side) NotifyEvent(events waiter.EventMask) {
	const failed = waiter.EventErr | waiter.EventHUp
	if events&(waiter.ReadableEvents|failed) != 0 {
		s.in.wake()
	}
	if events&(waiter.WritableEvents|failed) != 0 {
		s.out.wake()
	}
}

// directionEnded records the end of one direction. When both have ended, it closes the
// connection.
func (c *proxiedConn) directionEnded() {
	c.mu.Lock()
	c.open--
	last := c.open == 0
	c.mu.Unlock()
	if last {
		c.end(tcpip.Endpoint.Close)
	}
}

// reset resets both sides.
func (c *proxiedConn) reset() { c.end(tcpip.Endpoint.Abort) }

func (c *proxiedConn) end(how func(tcpip.Endpoint)) {
	c.mu.Lock()
	first := !c.ended
	c.ended = true
	c.mu.Unlock()
	if !first {
		return
	}
	for _, s := range []*side{c.front, c.back} {
		s.queue.EventUnregister(&s.entry)
		how(s.ep)
	}
	c.b.conns.remove(c.entry)
}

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
	conn     *proxiedConn
	from, to *side
	state    atomic.Uint32

	// Only the goroutine that runs the copier uses these:
	buf   *[copyBufferSize]byte // from copyBuffers; nil if rest is empty
	rest  []byte                // read but not yet written
	ended bool
}

func (p *copier) init(c *proxiedConn, from, to *side) {
	p.conn, p.from, p.to = c, from, to
	from.in, to.out = p, p
}

// hasWork reports whether there is data to read, or the end of the stream.
func (p *copier) hasWork() bool {
	return p.from.ep.Readiness(waiter.ReadableEvents) != 0
}

// wake makes the copier check for data.
func (p *copier) wake() {
	if p.claim() {
		p.conn.b.pool.start(p)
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
		p.copy()
		if p.ended {
			p.state.Store(copierEnded)
			return
		}
		if p.state.CompareAndSwap(copierRuns, copierIdle) {
			return
		}
	}
}

// copy copies until one side blocks.
func (p *copier) copy() {
	for {
		if len(p.rest) == 0 && !p.read() {
			return
		}
		n, err := p.to.ep.Write(bytes.NewReader(p.rest), tcpip.WriteOptions{})
		p.rest = p.rest[n:]
		switch err.(type) {
		case nil:
		case *tcpip.ErrWouldBlock:
			if broken(p.from.ep) { // a full socket would not report the reset
				p.fail()
			}
			return // the other side's event wakes the copier
		default:
			p.fail()
			return
		}
	}
}

// read fills the buffer. It returns false if there is no data yet, or no more.
func (p *copier) read() bool {
	if p.buf == nil {
		p.buf = copyBuffers.Get().(*[copyBufferSize]byte)
	}
	w := tcpip.SliceWriter(p.buf[:])
	res, err := p.from.ep.Read(&w, tcpip.ReadOptions{})
	switch _, wait := err.(*tcpip.ErrWouldBlock); {
	case err == nil:
		p.rest = p.buf[:res.Count]
		growReceiveBuffer(p.from.ep, res.Count)
		return true
	case wait:
		p.release()
	case isEnd(p.from.ep, err):
		p.release()
		p.finish()
	default:
		p.fail()
	}
	return false
}

// growReceiveBuffer makes gVisor adapt the receive buffer to the throughput.
func growReceiveBuffer(ep tcpip.Endpoint, n int) {
	if m, ok := ep.(interface{ ModerateRecvBuf(int) }); ok {
		m.ModerateRecvBuf(n)
	}
}

// finish passes the end of this direction on to the other side (half-close).
func (p *copier) finish() {
	p.ended = true
	if p.to.ep.Shutdown(tcpip.ShutdownWrite) != nil {
		p.conn.reset()
		return
	}
	p.conn.directionEnded()
}

// fail resets the connection, so that the other end sees a reset too.
func (p *copier) fail() {
	p.ended = true
	p.rest = nil
	p.release()
	p.conn.reset()
}

func (p *copier) release() {
	if p.buf != nil {
		copyBuffers.Put(p.buf)
		p.buf = nil
	}
}
