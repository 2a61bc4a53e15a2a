// Package drops explains all drop reasons to users (help.go), and counts the packets that are dropped outside the switch:
// by network stacks, by relays between sockets, and by the kernel at their sockets. The switch has its own counters.
package drops

import (
	"container/list"
	"sync"
	"sync/atomic"
)

// ReceiveBuffer is the SO_RCVBUF in bytes of each UDP socket whose overflows count as drops. The remedy for those drops
// names this size, because net.core.rmem_max caps it. It is also that limit's default since Linux 6.18.
const ReceiveBuffer = 4 << 20

// A Reason says why a packet was dropped.
type Reason uint8

// The switch has counted these packets as delivered to a stack.
const (
	// ConnectionsFull: a SYN beyond the limit of connections. The client repeats it.
	ConnectionsFull Reason = iota
	// FlowsFull: a datagram of a new UDP flow beyond the limit.
	FlowsFull
	// SocketFull: a socket of the host had no room to send a datagram.
	SocketFull
	// NoBackend: a datagram to a VIP without a reachable backend.
	NoBackend
	// PortClosed: a datagram to a port of a stack that has neither a flow nor a server.
	PortClosed
	// EgressRefused: to an address that sandboxes must not reach.
	EgressRefused
	// NoSocket: the host could not open a socket for a new flow.
	NoSocket
	// SendFailed: the host refused to send a datagram, for lack of a route for example.
	SendFailed
	// TooBig: a packet is too large for the host's path, and has the Don't Fragment bit.
	TooBig
	// StackMalformed: wrong lengths, checksums or addresses.
	StackMalformed
	// StackBufferFull: a socket of a stack had no room for a datagram.
	StackBufferFull
	// StackReassembly: a fragment of a datagram that did not become complete.
	StackReassembly
	// TTLExpired: a probe of traceroute whose last hop is the gateway.
	TTLExpired

	// The following reasons are for packets that may never have passed the switch.

	// PublishedFlowsFull: like FlowsFull, at a published port.
	PublishedFlowsFull
	// PublishedUnserved: a datagram or a connection to a published port without a reachable backend.
	PublishedUnserved
	// PublishedShortage: the node lacks memory or descriptors for a new flow at a published port.
	PublishedShortage
	// PublishedAnswer: the host refused to send an answer to the client of a published port.
	PublishedAnswer
	// PublishedDenied: rules forbid a datagram or a connection to a published port. The switch uses the same name.
	PublishedDenied
	// Oversize: a datagram from outside that is larger than IPv4 allows.
	Oversize
	// SocketOverflow: the kernel had no room in the receive buffer of a socket of this process.
	SocketOverflow
	// TaskQueueFull: the kernel had no room in the queue from a sandbox to the switch.
	TaskQueueFull
	// ProxyForeignSender: a datagram came to a forward or a SOCKS relay from a socket that is not allowed to use it.
	ProxyForeignSender
	// ProxyMalformed: a wrong SOCKS header, or a fragment of SOCKS.
	ProxyMalformed
	// ProxyFlowsFull: like FlowsFull, at a forward or a SOCKS relay.
	ProxyFlowsFull
	// ProxyQueueFull: too many datagrams are waiting in one flow of a forward or a SOCKS relay.
	ProxyQueueFull
	// ProxyUnreachable: a forward or a SOCKS relay cannot reach the destination.
	ProxyUnreachable
	// ProxyAnswer: a forward or a SOCKS relay cannot send an answer to its client.
	ProxyAnswer

	numReasons
)

var names = [numReasons]string{
	"connections_full", "udp_flows_full", "host_socket_full", "no_backend", "port_closed", "egress_refused", "no_socket",
	"host_send_error", "host_too_big", "stack_malformed", "stack_receive_buffer_full", "stack_reassembly_timeout", "ttl_expired",
	"published_udp_flows_full", "published_unserved", "published_shortage", "published_answer", "denied",
	"oversize", "receive_overflow", "task_queue_full",
	"proxy_foreign_sender", "proxy_malformed", "proxy_flows_full", "proxy_queue_full", "proxy_unreachable", "proxy_answer",
}

// String returns the name that `ovnd status` and the metrics use.
func (r Reason) String() string { return names[r] }

// Counters count dropped packets. The zero value is ready to use, and a nil *Counters counts nothing. All
// methods are safe for concurrent use.
type Counters struct {
	by [numReasons]atomic.Uint64

	mu      sync.Mutex
	sources list.List // of *source
}

// A source is a counter that the kernel or gVisor keeps.
type source struct {
	why  Reason
	read func() uint64
	last uint64 // the value that has already been added to Counters.by
}

// Add counts packets.
func (c *Counters) Add(why Reason, packets int) {
	if c != nil {
		c.by[why].Add(uint64(packets))
	}
}

// Watch adds a counter that the kernel or gVisor keeps, so counting costs nothing per packet. read returns the counter's
// value, or 0 if the counter is gone. stop reads it for the last time, and may be called more than once.
func (c *Counters) Watch(why Reason, read func() uint64) (stop func()) {
	if c == nil {
		return func() {}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	s := &source{why: why, read: read}
	element := c.sources.PushBack(s)
	return sync.OnceFunc(func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.collectLocked(s)
		c.sources.Remove(element)
	})
}

func (c *Counters) collectLocked(s *source) {
	if now := s.read(); now > s.last {
		c.by[s.why].Add(now - s.last)
		s.last = now
	}
}

// collect reads the watched counters.
func (c *Counters) collect() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for e := c.sources.Front(); e != nil; e = e.Next() {
		c.collectLocked(e.Value.(*source))
	}
}

// Count returns the number of packets that were dropped for a reason.
func (c *Counters) Count(why Reason) uint64 {
	c.collect()
	return c.by[why].Load()
}

// Counts returns the number of dropped packets by reason, without zeros. outside is the number of these packets that may
// never have passed the switch. The switch has counted the other packets as delivered to a stack.
func (c *Counters) Counts() (byReason map[string]uint64, outside uint64) {
	c.collect()
	byReason = make(map[string]uint64)
	for why := range numReasons {
		n := c.by[why].Load()
		if n == 0 {
			continue
		}
		byReason[why.String()] = n
		if why >= PublishedFlowsFull {
			outside += n
		}
	}
	return byReason, outside
}

// Total adds up the counts of all reasons.
func Total(byReason map[string]uint64) (total uint64) {
	for _, n := range byReason {
		total += n
	}
	return total
}
