// Package vip applies NAT to flows from sandboxes to virtual addresses (VIPs) of
// services, on the client's own node. The first packet of a flow picks a backend,
// by a round robin that the caller provides (see [Balancer]). From then on the
// super-packets of the flow are rewritten in place, in both directions:
//
//	client:p → VIP:s   becomes   client:q → backend:s
//	backend:s → client:q   becomes   VIP:s → client:p
//
// q equals p, unless the client has another flow between q and backend:s. The
// backend sees the client's address, and answers the TCP handshake itself.
//
// Until the SYN-ACK, a reset, an ICMP unreachable or a repeated SYN leads to the next
// backend. When all have refused, or the last one was silent for 12 s, the client gets a reset.
// ICMP errors are translated
// with the packet that they quote. Fragments follow the first one; up to 128 of UDP that
// overtake it wait 2 s for it.
//
// A UDP flow that its backend has answered stays until that backend refuses it or ends. Any other leaves a
// draining backend with its next datagram, if another backend is ready. Late answers still reach the client.
//
// A node has up to 65,536 flows, of which UDP may use half and one sandbox two thirds.
// None is evicted: further clients use the proxy. A connection to an endpoint that is gone
// is reset after 5 s; if only its node is silent, after 5 s with unacknowledged data.
// After a restart, gossip has 60 s to announce the backends of the
// restored connections, and 5 s for UDP. Package flowtrack has the other timeouts.
//
// Each port of the switch has a [Table]. Packets find their flow without a lock and
// without an allocation. Only the first packet of a flow, and the end of one, take
// locks. [Tables] holds what all tables of a switch share: the limit, the clock,
// the queue of jobs, and the file in which flows outlive the process.
package vip

import "net/netip"

// A Balancer picks the backends of flows to the VIPs of a network. The switch's
// workers call its methods, so they must not call the switch.
type Balancer interface {
	// Begin starts a flow of a client on this node. protocol is the number of TCP
	// or UDP. It returns nil if the data plane must not translate the flow: its
	// packets are forwarded unchanged. Begin takes no turn of the round robin yet.
	Begin(protocol uint8, client, service netip.AddrPort) Attempt
}

// An Attempt picks the backend of one flow. It is for one goroutine at a time.
type Attempt interface {
	// Next returns the next backend that this attempt has not tried. If that would
	// be the client itself, Next returns own=true and leaves the turn to the proxy,
	// which carries the flow then. If no backend remains, it returns zero values.
	Next() (b Backend, own bool)
	// Exhausted is called when no backend accepted the flow.
	Exhausted()
}

// A Backend is a destination of flows. The table calls its methods to report their
// state.
type Backend interface {
	Addr() netip.Addr
	EndpointID() string
	// Opened is called when the backend has accepted the flow: for TCP after its
	// SYN-ACK, for UDP from the first datagram. Closed follows once.
	Opened()
	Closed()
	// Failed is called when the backend refused the flow or, with silent, did not
	// answer.
	Failed(silent bool)
	// Serving reports whether the backend may keep its flows.
	Serving() bool
	// Releases reports whether a UDP flow has to move to another backend, because this one drains or ends. It runs on
	// the packet path.
	Releases(answered bool) bool
}

// A Verdict is the result for a packet.
type Verdict uint8

const (
	// Pass means that the packet is unchanged. Forward it.
	Pass Verdict = iota
	// Translated means that the packet was rewritten. Forward it to its new
	// destination.
	Translated
	// Consumed means that the packet was for the table, or waits in it. Do not forward it.
	Consumed
	// Full means that the packet needs a flow for which there is no room. Drop it.
	Full
)
