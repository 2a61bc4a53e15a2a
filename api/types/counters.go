package types

import (
	"net/netip"
	"time"
)

// Counters is the answer to GET /ovnd/counters: what passes one node, by network,
// service, task and peer. `ovnd top` and /metrics read it.
//
// Packets and bytes are those of [Traffic]. Counters only grow, from 0 at StartedAt;
// those of a task end with the task, and those of a peer when no network is shared with
// it any more. Rates are the difference of two answers over the difference of their Time.
//
//	{
//	  "Time": "2026-01-02T15:04:05.6Z", "StartedAt": "…", "NodeID": "…", "Hostname": "n1",
//	  "Networks": [{"Id": "…", "Name": "my_net", "RxPackets": 9, "RxBytes": 9000, "TxPackets": …,
//	    "TxBytes": …, "Wire": {"RxPackets": …}, "Connections": 2, "Drops": {"no_endpoint": 1}}],
//	  "Services": [{"Id": "…", "Name": "web", "Network": "my_net", "VIP": "10.0.1.2", "Connections": 2,
//	    "Opened": 40, "Failed": 0, "RoundTrip": 0.0002, "Backends": [{"Name": "web.1.…", "Address": "10.0.1.3",
//	    "Node": "n2", …}], "RxPackets": …}],
//	  "Tasks": [{"Id": "…", "Name": "web.1.…", "Service": "web", "Connections": 1, "Networks": [{"Name": "my_net",
//	    "Address": "10.0.1.4", "Drops": {}, "RxPackets": …}], "RxPackets": …}],
//	  "Peers": [{"IP": "192.0.2.2", "Hostname": "n2", "Networks": ["my_net"], "RoundTrip": 0.0001, "RxPackets": …}],
//	  "Drops": {"no_endpoint": 1}, "ReceiveOverflow": 0
//	}
type Counters struct {
	// Time at which the counters were read.
	Time time.Time `json:"Time"`
	// StartedAt is when all counters were 0: when the node's process began.
	StartedAt time.Time `json:"StartedAt"`
	// NodeID of the swarm, empty if the node is in none.
	NodeID   string            `json:"NodeID"`
	Hostname string            `json:"Hostname"`
	Networks []NetworkCounters `json:"Networks"` // by name
	Services []ServiceCounters `json:"Services"` // by name, then network
	Tasks    []TaskCounters    `json:"Tasks"`    // by name
	Peers    []PeerCounters    `json:"Peers"`    // by address
	// Drops counts the packets of all networks, and of none, by reason; reasons that
	// never occurred are absent. `ovnd status` prints their remedies.
	Drops map[string]uint64 `json:"Drops"`
	// ReceiveOverflow counts datagrams that the kernel dropped because the node's receive
	// buffer was full.
	ReceiveOverflow uint64 `json:"ReceiveOverflow"`
	// Others are the swarm's other nodes, by host name. Only a manager lists them, and
	// only for GET /ovnd/counters?all=1.
	Others []NodeCounters `json:"Others,omitempty"`
	// Limits, Relay, Warnings and Faults are those of [Status].
	Limits   *Limits     `json:"Limits,omitempty"`
	Relay    *RelayState `json:"Relay,omitempty"`
	Warnings []Warning   `json:"Warnings,omitempty"`
	Faults   []Fault     `json:"Faults,omitempty"`
	// Health and Sidecars are those of [Status]. Forwards says for each target of `up --forward` whether its port is
	// open. Only the counters for /metrics have these three.
	Health   *Health         `json:"-"`
	Sidecars []SidecarState  `json:"-"`
	Forwards map[string]bool `json:"-"`
	// Guests is set on a manager whose swarm has had an invitation.
	Guests *GuestCounters `json:"Guests,omitempty"`
	// Link is set on a guest: its connection to the manager. Path is empty while there is none.
	Link *GuestLink `json:"Link,omitempty"`
}

// NetworkCounters is the traffic of one network on this node. Rx was delivered to
// endpoints here, Tx sent by them.
type NetworkCounters struct {
	// ID and Name; those of the gateway bridge, by which tasks reach the outside, are
	// both docker_gwbridge.
	ID   string `json:"Id"`
	Name string `json:"Name"`
	Traffic
	// Wire is the part exchanged with other nodes.
	Wire Traffic `json:"Wire"`
	// Connections are open, UDP flows included, from this node to the network's services,
	// or through the gateway bridge to the outside.
	Connections int `json:"Connections"`
	// Drops counts packets by reason.
	Drops map[string]uint64 `json:"Drops"`
}

// ServiceCounters is a service on one network. The traffic is that of its tasks on this
// node; connections are those that this node balances, to tasks on all nodes.
type ServiceCounters struct {
	ID      string     `json:"Id"`
	Name    string     `json:"Name"`
	Network string     `json:"Network"`
	VIP     netip.Addr `json:"VIP,omitzero"`
	Traffic
	Connections int    `json:"Connections"` // open now, UDP flows included
	Opened      uint64 `json:"Opened"`      // connections in all
	Failed      uint64 `json:"Failed"`      // attempts that a task refused or did not answer
	// RoundTrip to the nearest task, in seconds: from a connection's SYN to its answer,
	// smoothed. 0: not measured.
	RoundTrip float64           `json:"RoundTrip"`
	Backends  []BackendCounters `json:"Backends"` // by address
}

// BackendCounters is one task of a service, on any node, as this node's load balancer
// sees it.
type BackendCounters struct {
	Name    string     `json:"Name"`
	Address netip.Addr `json:"Address"`
	// IP of the node that has the task, and its host name if this node is a manager.
	IP          netip.Addr `json:"IP,omitzero"`
	Node        string     `json:"Node,omitempty"`
	Draining    bool       `json:"Draining,omitempty"` // takes no new connections
	Connections int        `json:"Connections"`
	RoundTrip   float64    `json:"RoundTrip"` // seconds; 0: not measured
}

// TaskCounters is a task, or a command of `ovnd run`, on this node. Rx and Tx are as
// seen inside, over all networks, the gateway bridge included.
type TaskCounters struct {
	// ID of its container.
	ID string `json:"Id"`
	// TaskID and service; empty for a command of `ovnd run`. A container of Compose has the Service PROJECT_SERVICE,
	// without an ID.
	TaskID    string `json:"TaskID,omitempty"`
	Service   string `json:"Service,omitempty"`
	ServiceID string `json:"ServiceID,omitempty"`
	Name      string `json:"Name"`
	Traffic
	// Connections are its established TCP connections. One on 127.0.0.1 counts at both ends. A task
	// without TUN has 0: it shares the machine's.
	Connections int               `json:"Connections"`
	Networks    []TaskNetCounters `json:"Networks"` // in the order of its interfaces
}

// TaskNetCounters is the traffic of a task on one network.
type TaskNetCounters struct {
	ID      string     `json:"Id"`
	Name    string     `json:"Name"`
	Address netip.Addr `json:"Address"`
	Traffic
	// Drops counts its packets, to it and from it, by reason.
	Drops map[string]uint64 `json:"Drops"`
}

// PeerCounters is the traffic with another node, or with a VTEP outside the swarm.
type PeerCounters struct {
	IP netip.Addr `json:"IP"`
	// Hostname is empty unless this node is a manager.
	Hostname string `json:"Hostname,omitempty"`
	// Networks shared with it, by name.
	Networks []string `json:"Networks"`
	Traffic
	// NodeID is its ID in the swarm, empty for Docker's nodes and outside the swarm.
	NodeID string `json:"NodeID,omitempty"`
	// Path is how packets reach it, if NAT lies between: "direct", "by HOST", or "looking
	// for a path".
	Path string `json:"Path,omitempty"`
	// Packets is [PacketsSealed], [PacketsClear] or [PacketsMixed].
	Packets string `json:"Packets,omitempty"`
	// RoundTrip in seconds: the last TCP handshake of gossip with it, at most a few minutes
	// old; if NAT lies between, that of Path. 0: not measured.
	RoundTrip float64 `json:"RoundTrip"`
}

// NodeCounters is the answer of another node to a manager.
type NodeCounters struct {
	NodeID   string `json:"NodeID"`
	Hostname string `json:"Hostname"`
	// Counters is nil if the node has not answered. Error is the reason then.
	Counters *Counters `json:"Counters,omitempty"`
	Error    string    `json:"Error,omitempty"`
}
