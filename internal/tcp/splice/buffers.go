package splice

import (
	"net"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

// pipeSize is the capacity of a pipe in bytes.
const pipeSize = 1 << 20

// A CopyBuffer budgets the memory in which one direction keeps data between a read and a write.
type CopyBuffer struct {
	budget.Buffer
	wanted  int
	allowed atomic.Int32
	held    atomic.Int32
}

// Init prepares c for the buffers of [budget.BorrowBuffer].
func (c *CopyBuffer) Init() { c.init(budget.StreamBuffer) }

func (c *CopyBuffer) init(wanted int) {
	c.wanted = wanted
	c.Buffer.Init(c, false)
}

// Large reports whether the next read may use a buffer of [budget.StreamBuffer] bytes.
func (c *CopyBuffer) Large() bool { return c.allowed.Load() >= budget.StreamBuffer }

// Hold records the size of the buffer that waits for a write; 0: none.
func (c *CopyBuffer) Hold(size int) { c.held.Store(int32(size)) }

// Sizes implements [budget.Queue].
func (c *CopyBuffer) Sizes() (least, wanted int) { return budget.SmallBuffer, c.wanted }

// RoundTrip implements [budget.Queue].
func (*CopyBuffer) RoundTrip() time.Duration { return 0 }

// Limit implements [budget.Queue].
func (c *CopyBuffer) Limit(size int, _ bool) { c.allowed.Store(int32(size)) }

// Queued implements [budget.Queue].
func (c *CopyBuffer) Queued() int { return int(c.held.Load()) }

// Close returns the memory to the budget.
func (c *CopyBuffer) Close() {
	c.Hold(0)
	c.Buffer.Close()
}

// streamBuffers are the buffers of one direction of [Conns]. An end that is not a socket budgets its buffers itself.
type streamBuffers struct {
	own     CopyBuffer
	sockets []*budget.Buffer
}

func (p *Pair) newStreamBuffers(dst, src net.Conn) *streamBuffers {
	b := &streamBuffers{sockets: p.socketBuffers(dst, src)}
	if len(b.sockets) == 2 {
		b.own.init(pipeSize)
	} else {
		b.own.Init()
	}
	return b
}

func (b *streamBuffers) moved(n int) {
	for _, socket := range b.sockets {
		socket.Moved(n)
	}
	b.own.Moved(n)
}

func (b *streamBuffers) close() {
	b.own.Close()
	for _, socket := range b.sockets {
		socket.Close()
	}
}
