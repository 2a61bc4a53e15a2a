package relay

import (
	"sync/atomic"
	"time"
)

// Stats counts packets since the start. Each packet that was given to Send is in Sent or in
// a field of Dropped, or still waits; one that a relay returned is in Returned too, and
// counts again when it is sent by another relay. Each packet received from another node is
// in Received, Forwarded, Refused or Dropped.
type Stats struct {
	Sent        uint64 // of this node, written to a connection
	Received    uint64 // for this node
	Forwarded   uint64 // of other nodes, for other nodes
	Returned    uint64 // of this node, returned by a relay that could not deliver them
	Refused     uint64 // of other nodes, returned to them because the destination is not connected here
	Dropped     Dropped
	Connections int // that other nodes opened to this one
}

// Dropped counts dropped packets by reason.
type Dropped struct {
	NoRoute   uint64 // no relay knows the destination
	Expired   uint64 // waited too long for a connection
	QueueFull uint64 // the connection is slower than the packets: its queue is full, or its delay lasts
	Memory    uint64 // the queues of all connections together are full
	Closed    uint64 // the connection ended before they were written
	Invalid   uint64 // too long, or of an unknown kind
	Clone     uint64 // from a process that uses the certificate of another running one
}

type counters struct {
	sent, received, forwarded, returned, refused                atomic.Uint64
	noRoute, expired, queueFull, memory, closed, invalid, clone atomic.Uint64
}

// Stats returns the counters.
func (r *Relay) Stats() Stats {
	s := &r.stats
	return Stats{
		Sent: s.sent.Load(), Received: s.received.Load(), Forwarded: s.forwarded.Load(),
		Returned: s.returned.Load(), Refused: s.refused.Load(),
		Dropped: Dropped{
			NoRoute: s.noRoute.Load(), Expired: s.expired.Load(), QueueFull: s.queueFull.Load(),
			Memory: s.memory.Load(), Closed: s.closed.Load(), Invalid: s.invalid.Load(), Clone: s.clone.Load(),
		},
		Connections: r.clients.len(),
	}
}

// Overloaded reports whether a queue has dropped a packet within the given time.
func (r *Relay) Overloaded(within time.Duration) bool {
	last := r.overloaded.Load()
	return last != 0 && r.now()-last < int64(within)
}
