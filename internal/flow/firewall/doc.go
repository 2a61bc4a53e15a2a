// Package firewall is the stateful packet filter of one port of the switch. [Rules] decide once for each
// flow, and a connection tracking table (conntrack) lets the flow's later packets pass in both directions.
//
//	packet.go  the role of a packet in its flow
//	client.go  the TCP option by which a load balancer names its client
//	filter.go  what happens to a packet
//	table.go   the flows, their limit and their timeouts
//	review.go  ending the flows that new rules forbid
//	reject.go  resets and ICMP errors
//
// A filter may start while connections are open, because a service got its first rule or the node restarted.
// [Filter.Adopt] tells the filter which end opened each connection. A connection with an unknown opener stays open if
// the rules allow either direction.
//
// Networks of a swarm have only IPv4 addresses. A filter drops all other packets.
package firewall

import (
	"net/netip"

	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
)

// A Flow is a connection, or the datagrams between two ports.
type Flow = flowtrack.Flow

// A Query asks whether a flow may begin or go on.
type Query struct {
	Flow
	// AnyPort asks whether some flow between the two addresses is allowed. Fragments have no ports.
	AnyPort bool
	// Late is set if the packet has waited for its source to become known, and that wait has timed out.
	Late bool
	// Open is set if the flow is open already.
	Open bool
	// OwnReset is set if the packet is a TCP reset from the port.
	OwnReset bool
	// Client is the address on whose behalf the opener claims to connect, as a load balancer does. It may be zero, or
	// [HeaderFollows].
	Client netip.Addr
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

// PublishedRules decide about the clients of published ports, which pass no filter. They are safe for concurrent use.
type PublishedRules interface {
	// DecidePublished returns Allow, Deny, or Unknown if it does not know the service yet. The query's local port is the
	// target port of the tasks.
	DecidePublished(serviceID string, q Query) Verdict
	// HeaderFor returns the header of the PROXY protocol for a client's TCP connection, or nil if the backend takes none.
	HeaderFor(to clientaddr.Backend, client, server netip.AddrPort) []byte
	// NextChange returns a channel that is closed when a verdict may have changed.
	NextChange() <-chan struct{}
}
