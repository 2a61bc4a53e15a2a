package ui

import (
	"time"

	"github.com/ovnd/ovnd/api/types"
)

// A Graph says who talks to whom, according to the flow log.
type Graph struct {
	Parties []Party `json:"parties"`
	Edges   []Edge  `json:"edges"`
	// Since is when the counts begin. It is zero until the flow log has been read.
	Since time.Time `json:"since,omitzero"`
	// Swarm is set if all nodes were asked. Otherwise the graph has only edges with an end on this node.
	Swarm bool `json:"swarm"`
	// Warnings say what the graph lacks, or why there is no flow log.
	Warnings []string `json:"warnings,omitempty"`
}

// A Party is an end of edges: a service, guest, container, node or outside host, or a group of them.
type Party struct {
	ID   string `json:"id"`
	Name string `json:"name"`
	Kind string `json:"kind"` // [types.FlowService] and so on
	// Stack and Rules describe a service, and only managers know them. Rules has a line KEY=VALUE for each label.
	Stack string `json:"stack,omitempty"`
	Rules string `json:"rules,omitempty"`
	// Egress is a service's label ovnd.egress, as KEY=VALUE.
	Egress string `json:"egress,omitempty"`
}

// An Edge sums up the flows from one party to another.
type Edge struct {
	From string `json:"from"` // ID of a party
	To   string `json:"to"`
	// Sealing says how packets between the two travel now: [types.PacketsSealed], [types.PacketsClear],
	// [types.PacketsMixed], [SealingLocal], [SealingOutside] or [SealingUnknown].
	Sealing string `json:"sealing"`
	Rates
	// Verdicts counts the connections by verdict. A verdict whose flows have only bytes counts 0.
	Verdicts map[string]uint64 `json:"verdicts"`
	// WouldDeny means that the server's audited rules would deny some of the flows.
	WouldDeny bool `json:"wouldDeny,omitempty"`
	// Remedies have the commands that allow the flows which the server's rules, or the client's allowed hosts, deny now.
	Remedies []string `json:"remedies,omitempty"`
	// Flows has failures first. More counts the flows that it leaves out.
	Flows []Flow `json:"flows"`
	More  int    `json:"more,omitempty"`
}

// [Edge.Sealing] has these values, and the values of [types.PeerCounters.Packets].
const (
	SealingLocal   = "one node" // the packets cross no wire
	SealingOutside = "outside"  // one end is not in the swarm
	SealingUnknown = "unknown"
)

// Rates are averages of the last seconds.
type Rates struct {
	ByteRate       float64 `json:"byteRate"`       // payload bytes per second, in both directions
	ConnectionRate float64 `json:"connectionRate"` // new connections per second
}

// A Flow is a row of the flow log with its rates.
type Flow struct {
	types.Flow
	Rates
}

// Totals are the counters of all nodes that have answered.
type Totals struct {
	Services map[string]ServiceTotal `json:"services"` // by name
	// Drops counts packets by network name and reason. The empty name has the node's totals, including drops outside any
	// network.
	Drops map[string]map[string]uint64 `json:"drops"`
}

// A ServiceTotal is the traffic of a service on all its networks.
type ServiceTotal struct {
	ByteRate    float64 `json:"byteRate"`    // in both directions
	Connections int     `json:"connections"` // open now
	RoundTrip   float64 `json:"roundTrip"`   // seconds to the nearest task, from the node that is farthest from one
}
