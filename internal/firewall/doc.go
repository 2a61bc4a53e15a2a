// Package firewall is the stateful packet filter of one port of the switch. [Rules] decide once for each
// flow, and a connection tracking table (conntrack) lets its other packets and its answers pass.
//
//	packet.go  the flow of a packet
//	filter.go  what happens to a packet
//	table.go   the flows, their limit and their timeouts
//	review.go  changed rules end flows
//	reject.go  resets and ICMP errors
//
// A filter may start while connections are open, because a service got its first rule or the node restarted.
// The port's sockets then say who opened which connection ([Filter.Adopt]).
//
// Networks of a swarm have only IPv4 addresses. A filter drops all other packets.
package firewall

import "net/netip"

// A Flow is a connection, or the datagrams between two ports. Other protocols than TCP and UDP have port 0.
type Flow struct {
	Protocol      uint8
	Local, Remote netip.AddrPort
	Inbound       bool // Remote has opened it
}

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

// firstEphemeral is the start of Linux's port range for clients.
const firstEphemeral = 32768

// LooksInbound guesses by the ports that the remote end has opened a flow whose start nobody saw.
func (f Flow) LooksInbound() bool {
	return f.Local.Port() < firstEphemeral && f.Local.Port() < f.Remote.Port()
}
