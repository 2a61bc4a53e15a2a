package udpflow

import (
	"sync/atomic"
	"time"
)

// Activity records the use of a flow. Its methods are safe for concurrent use.
type Activity struct {
	first, last  atomic.Int64 // Unix times of the flow's start and of its latest datagram, in nanoseconds
	answered     atomic.Bool  // the server has sent a datagram
	serverIsLast atomic.Bool  // the server has sent the latest datagram
}

func (a *Activity) activity() *Activity { return a }

// Sent records datagrams from the client.
func (a *Activity) Sent() {
	a.last.Store(time.Now().UnixNano())
	a.serverIsLast.Store(false)
}

// Received records datagrams for the client.
func (a *Activity) Received() {
	now := time.Now().UnixNano()
	if !a.answered.Load() && !a.isStream() { // a slow answer does not make a stream
		a.first.Store(now)
	}
	a.last.Store(now)
	a.answered.Store(true)
	a.serverIsLast.Store(true)
}

// Last returns the time of the last datagram.
func (a *Activity) Last() time.Time { return time.Unix(0, a.last.Load()) }

// Answered reports whether the client has received an answer.
func (a *Activity) Answered() bool { return a.answered.Load() }

// IsFinished reports whether the flow was short, and has ended with an answer.
func (a *Activity) IsFinished() bool { return a.kind() == finished }
