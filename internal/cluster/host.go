package cluster

import (
	"net"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy"
)

// A Host is the node in which a Cluster runs. It answers the Cluster's questions.
type Host interface {
	Admission

	// Warnings returns this node's health warnings for the managers. It is called every 20 s, and a changed result opens
	// a new session.
	Warnings() []string
	// DiskFails reports whether Warnings would have a warning about a disk. It is called every few seconds.
	DiskFails() bool
	// Protocols returns the handlers that a manager's port serves beside SwarmKit, by their ALPN names. A handler owns its
	// connection, from which nothing was read, and must not block.
	Protocols() map[string]func(net.Conn)
	// LeaseOwners returns the owners of leases, by the leases' IDs.
	LeaseOwners([]model.Record, []model.Lease) map[string]*policy.Owner
}

// Admission has the checks for which a manager needs its own node, before it accepts a request.
type Admission interface {
	spec.Host
	// FallbackPorts returns this node's fallback ports, so that a manager can say which ones a request moves.
	FallbackPorts() directory.FallbackMachine
	// MayManage returns why a node cannot become a manager.
	MayManage(nodeID string) error
}

// Hooks tell the node what the swarm decided. SwarmKit's goroutines call them, each
// method from one goroutine at a time. They must not block for long, nor call Init,
// Join, Leave or Run.
type Hooks interface {
	// Keys delivers all of the swarm's symmetric keys, initially and after each
	// rotation. The callee owns the slices.
	Keys([]Key)
	// NodeConfigured delivers what the swarm allocated to this node, initially and
	// after each change.
	NodeConfigured(NodeState)
	// AttachmentAssigned delivers a new network attachment, once for each task while
	// this process runs.
	AttachmentAssigned(model.Attachment)
	// AttachmentRemoved reports the end of an attachment: it was detached, the swarm
	// removed it, or the node stops.
	AttachmentRemoved(taskID string)
	// Left reports that this node is no longer in a swarm: its keys, networks and
	// peers are invalid.
	Left()

	TrustHooks
	ServiceHooks
}

// TrustHooks report the data on which encrypted networks depend: this node's
// credentials and the removed nodes. As with [Hooks], the calls of each method come one
// at a time. After Hooks.Left no call comes for the swarm that was left.
type TrustHooks interface {
	// CredentialsChanged delivers this node's credentials, initially and within two
	// seconds after each change.
	CredentialsChanged(crypto.Credentials)
	// NodesRemoved delivers all nodes that were removed from the swarm, each with the
	// expiry of its certificate (zero: unknown): initially, if there are any, and after
	// each change. Only managers get this call. The callee owns the map.
	NodesRemoved(map[string]time.Time)
	// DockerNodeRemoved delivers the address of a Docker node that a user of this manager has removed. Gossip does not
	// know the IDs of such nodes.
	DockerNodeRemoved(netip.Addr)

	// Reached returns the addresses of the members in gossip. It and IsRevoked may be called at any time.
	Reached() []netip.Addr
	// IsRevoked reports whether gossip has a manager's signature on the removal of a node.
	IsRevoked(nodeID string) bool
}

// ServiceHooks tell a manager's node which services the swarm has, including services
// without tasks.
type ServiceHooks interface {
	// ServicesChanged delivers all services, sorted by ID, initially and soon after
	// each change of their names or networks, and nil when this node is no longer a
	// manager. Calls come one at a time. The callee owns the slice.
	ServicesChanged([]ServiceNames)
	// TasksEnded delivers the sorted result of [endedTasks] after each change, while this node is the leader, and nil
	// afterwards.
	TasksEnded(ids []string)
}

// A Key is one of the swarm's symmetric keys.
type Key struct {
	Subsystem string // SubsystemGossip or SubsystemIPsec
	Tag       uint64 // Lamport time: a newer key has a higher one
	Key       []byte // 16 bytes
}

// Subsystems of a Key, by SwarmKit's names.
const (
	SubsystemGossip = "networking:gossip"
	SubsystemIPsec  = "networking:ipsec"
)

// A NodeState is what the managers allocated to this node.
type NodeState struct {
	NodeID       string
	DataPathPort uint16 // of VXLAN, UDP
	// LoadBalancers has this node's own address on each network with tasks here, and
	// on the ingress network.
	LoadBalancers []LoadBalancer
}

// A LoadBalancer is this node's own endpoint on a network (Docker's
// lb-<network> and ingress-sbox).
type LoadBalancer struct {
	Network model.Network
	Addr    netip.Prefix // with the subnet's length
}
