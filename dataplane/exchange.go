package dataplane

import "golang.org/x/sys/unix"

// steadyFrames is the number of frames after which an exchange is expected to go on.
const steadyFrames = 16

// An exchange tracks whether two queues take turns, with one frame each: a client and a server on this node, with one request
// at a time. A worker that polls then reads the queue whose turn it is, without asking epoll first.
type exchange struct {
	last, next queueID
	inTurn     int    // frames in a row that came from next
	turns      uint64 // counts the calls of record
}

// A queueID is a port's slot and the number of one of its queues.
type queueID struct{ slot, queue int }

// record records a turn in which a queue had frames.
func (e *exchange) record(q queueID, frames int) {
	if frames == 1 && q == e.next && q != e.last {
		e.inTurn = min(e.inTurn+1, steadyFrames)
	} else {
		e.interrupt()
	}
	e.last, e.next = q, e.last
	e.turns++
}

// interrupt records other traffic.
func (e *exchange) interrupt() { e.inTurn = 0 }

func (e *exchange) isSteady() bool { return e.inTurn == steadyFrames }

// tryExchange gives a turn to the queue that is next in the exchange, and reports whether it had frames.
func (w *worker) tryExchange() bool {
	e, before := &w.exchange, w.exchange.turns
	w.takeTurn([]unix.EpollEvent{{Fd: int32(e.next.slot), Pad: int32(e.next.queue)}})
	return e.turns != before
}
