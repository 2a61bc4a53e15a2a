package types

import "github.com/ovnd/ovnd/internal/packet/netem"

// Package netem documents the fields of these types.
type (
	// FaultRequest is the body of POST /ovnd/faults. The answer is a [Fault], once that is in force on all nodes, and
	// then a [ProxyEvent] for each message. The fault lasts as long as the request, or until DELETE /ovnd/faults/{id},
	// which answers when it has ended on all nodes: with ?report=1 by a [FaultReport]. If a node that runs an end has
	// been without the fault, the last event or that answer is an error.
	FaultRequest = netem.FaultRequest
	// A Fault is a fault that is in force.
	Fault = netem.Fault
	// FaultOutside describes the hosts outside that are members of a fault's second end.
	FaultOutside = netem.FaultOutside
	// FaultCounts are the wire packets of a fault, in both directions.
	FaultCounts = netem.FaultCounts
)

// A FaultReport says what a fault has done on all nodes.
type FaultReport struct {
	FaultCounts
}
