// Package diagnose explains why a connection fails, for "ovnd check". It builds for every system.
//
// A [Prober] tries the connection on the source's node, and records a [Trace]. [Explain] runs on the
// machine that the user has asked. It adds what that machine knows about the swarm, a [View], and returns the steps
// up to the first that fails.
package diagnose

import (
	"net/netip"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

// A Trace records one source's attempts to connect. Nodes of different versions exchange it as JSON.
type Trace struct {
	Networks []string // names of the source's networks
	Internal bool     // the source has no route to the outside

	// Network has the destination. It is empty if the destination is outside, or unknown.
	Network, NetworkID string
	Addrs              []netip.Addr // what the name resolves to
	Resolver           string       // why the lookup got no answer; empty: it got one
	Ambiguity          string       // a warning if other networks have the name too

	Unlisted *Unlisted `json:",omitempty"` // set only if the source has a list of hosts that lacks the destination

	Service  string    // after the name, if there is one
	VIP      *Attempt  // at the service's virtual address; nil: the name does not lead there
	Attempts []Attempt // at each endpoint or outside address
	Untried  int       // endpoints beyond the limit
}

// Unlisted has the list of allowed hosts that lacks a destination.
type Unlisted struct {
	policy.Egress
	// Lacking is the node's decision.
	Lacking []policy.Need `json:",omitempty"`
}

// An Attempt is one connection to one address.
type Attempt struct {
	Addr    netip.Addr
	Name    string // of the endpoint; empty: the network directory has none
	Node    string // host name or address of the endpoint's node; empty: unknown
	Local   bool   // that is the source's node
	Outcome Outcome
	Detail  string               // the rule of Denied, or the error of Failed
	Ping    *types.PingEndpoint  // from the source's node; nil: not measured
	Faults  []types.FaultRequest `json:",omitempty"` // that the connection meets
	// Devices describes the external VXLAN devices behind which the address may be.
	Devices []string `json:",omitempty"`
}

// An Outcome is the result of an [Attempt].
type Outcome string

// The outcomes of an attempt.
const (
	Answered Outcome = "answered" // the TCP handshake is complete, or a datagram came back
	Refused  Outcome = "refused"  // by a reset, or ICMP "port unreachable"
	Denied   Outcome = "denied"   // by a rule
	Silent   Outcome = "silent"   // nothing came back, which is normal for UDP
	Failed   Outcome = "failed"   // with another error
)

// Ports are the open ports of a task. Nodes of different versions exchange them as JSON.
type Ports struct {
	Sockets []listeners.Socket
	// WithoutTUN means that the node forwards the task's declared ports to the machine's loopback address.
	WithoutTUN bool
	// Sidecar means that the task is an application beside its node.
	Sidecar bool `json:",omitempty"`
}
