package udpflow

import "sync/atomic"

const (
	// maxInFlight is the number of questions that may wait for their answers in a flow that is not a session.
	maxInFlight = 64
	// maxHandshake is more than the datagrams that a client of QUIC or DTLS sends before its session shows.
	maxHandshake = 8
)

// An Exchange counts the datagrams of a flow, to tell a session from independent datagrams. When a task drains,
// another one can take the datagrams of a sender of metrics or of a DNS client. A download or a call has its
// state in the first task, which may finish it during its grace period. The methods are safe for concurrent use.
type Exchange struct {
	sent, received atomic.Uint64
	unasked        atomic.Bool // the server has once sent more datagrams than it had got
}

// CountSent records datagrams from the client.
func (e *Exchange) CountSent(datagrams int) { e.sent.Add(uint64(datagrams)) }

// CountReceived records datagrams for the client.
func (e *Exchange) CountReceived(datagrams int) {
	if e.received.Add(uint64(datagrams)) > e.sent.Load() && !e.unasked.Load() {
		e.unasked.Store(true)
	}
}

// IsFinished reports whether each datagram has had one answer, and the server has sent no others.
func (e *Exchange) IsFinished() bool {
	sent := e.sent.Load()
	return sent > 0 && sent == e.received.Load() && !e.unasked.Load()
}

// IsSession reports whether the flow stays with a task that drains. That is so unless the task has never answered,
// or has given about one answer to each of more datagrams than a handshake has. With affinity (ovnd.balance=client) any
// answer makes a session.
func (e *Exchange) IsSession(affinity bool) bool {
	sent, received := e.sent.Load(), e.received.Load()
	// The last term finds an upload, whose server acknowledges many datagrams with one answer.
	return received > 0 && (affinity || e.unasked.Load() || sent <= maxHandshake || sent > 2*received+maxInFlight)
}
