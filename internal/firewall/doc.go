// Package firewall is the stateful packet filter of one port of the switch. [Rules] decide once for each
// flow, and a connection tracking table (conntrack) lets its other packets and its answers pass.
//
//	packet.go  the role of a packet in its flow
//	filter.go  what happens to a packet
//	table.go   the flows, their limit and their timeouts
//	review.go  changed rules end flows
//	reject.go  resets and ICMP errors
//
// A filter may start while connections are open, because a service got its first rule or the node restarted.
// [Filter.Adopt] tells it who opened them. A connection with an unknown opener stays open if the rules allow either
// direction.
//
// Networks of a swarm have only IPv4 addresses. A filter drops all other packets.
package firewall

import "github.com/ovnd/ovnd/internal/flowtrack"

// A Flow is a connection, or the datagrams between two ports.
type Flow = flowtrack.Flow

// A Query asks whether a flow may begin or go on.
type Query struct {
	Flow
	// AnyPort asks whether some flow between the two addresses is allowed. Fragments have no ports.
	AnyPort bool
	// Late is set when the packet has waited in vain for its source to become known.
	Late bool
}

// A Verdict answers a [Query].
type Verdict uint8

const (
	// Deny refuses the flow.
	Deny Verdict = iota
	// Allow accepts the flow.
	Allow
	// Unknown means that the owner of the source address is not known yet. Packets wait briefly.
	Unknown
	// Ignore accepts a flow to which no rule applies in either direction. It is not tracked.
	Ignore
)

// Rules decide about the flows of one port. They are safe for concurrent use.
type Rules interface {
	// Decide must not block: the switch's workers call it.
	Decide(Query) Verdict
	// Connections returns the port's open TCP connections and connected UDP sockets, as far as they can be known. It may block.
	Connections() []Flow
}
