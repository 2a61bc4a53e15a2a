package directory

import (
	"encoding/binary"
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
)

// A Snapshot is one version of one network from the view of this node. It is immutable
// once published, including its maps and slices, and can be read without a lock.
type Snapshot struct {
	Version uint64 // increases with each change on this node
	ID      string // SwarmKit's network ID, 25 characters
	Name    string
	VNI     encap.VNI
	// Rank orders the networks of a guest as its invitation does. It is 0 on a member.
	Rank int

	Subnets []Subnet
	MTU     int // bytes, of the inner IP packet

	Internal   bool   // no route to the outside
	Attachable bool   // `ovnd run` and `docker run` may attach to it
	Ingress    bool   // the routing-mesh network
	Multicast  bool   // multicast and broadcast are forwarded
	Bridge     bool   // of this node alone; containers may route on it, and take addresses
	Encrypted  bool   // encrypted between nodes
	Cipher     Cipher // for an encrypted network
	Reserved   encap.Reserved

	Created time.Time
	Labels  map[string]string // as inspect shows them
	Options map[string]string // driver options, as inspect shows them

	// Endpoints by inner address: those of this node, and those that gossip has
	// announced for other nodes.
	Endpoints Map[netip.Addr, *Endpoint]

	// Lost has the IDs of the endpoints whose node gossip has lost, by inner address. Their tasks may
	// still run. An entry counts only while Endpoints lacks its address: see [Snapshot.IsLost].
	Lost Map[netip.Addr, string]
	// Ended has those that were lost until the managers ended their task, or removed their node.
	Ended Map[netip.Addr, string]

	// Services by ID, and those with a VIP also by VIP. They are derived from the
	// endpoints; see [Services].
	Services Map[string, *Service]
	VIPs     Map[netip.Addr, *Service]

	// ServiceNames are the lower-case names and aliases of all services on this
	// network, including those without tasks, as far as the managers have published
	// them.
	ServiceNames map[string]struct{}
	// SlotHosts are the host names of those services, sorted. A service occurs once, unless managers disagree about it.
	SlotHosts []SlotHosts
	// ServicePorts are the ports that services publish in ingress mode, by the service's name and
	// without the published number. Only guests have them: members use the ingress network.
	ServicePorts map[string][]Port

	// Peers are the underlay addresses of the nodes on this network, including this
	// node. Only they may send packets of the network. The value is the node's gossip
	// name, the 12 characters that inspect prints under Peers, or "" for a VTEP that is
	// known only from an endpoint's record.
	Peers map[netip.Addr]string

	// Identities are the other ovnd nodes on the network, by node ID. They are unverified
	// until a handshake confirms them.
	Identities map[string]Identity

	// Groups are the sorted multicast groups that other nodes have joined, by gossip name. A node that is
	// missing may have joined any.
	Groups map[string][]netip.Addr

	// Legacy has the gossip names of the peers that are Docker's, or so old that they may have no identity.
	Legacy map[string]bool

	StaticVTEPs []StaticVTEP

	// Answers is the same in all snapshots of the network, and changes. It is nil on a network of this node alone.
	Answers *Answers

	// Homes is the same in all snapshots of a guest's networks, and changes. It is nil on a member.
	Homes *Homes

	// YoungUntil is set while gossip may not have delivered all endpoints yet, because
	// this node has just joined the network; see [Snapshot.Young].
	YoungUntil time.Time
}

// Young reports whether missing endpoints may still become known.
func (s *Snapshot) Young() bool { return time.Now().Before(s.YoungUntil) }

// A Subnet is one address range of a network.
type Subnet struct {
	Prefix  netip.Prefix
	Gateway netip.Addr // invalid if there is none
}

// Broadcast returns the directed broadcast address of an IPv4 subnet.
func (s Subnet) Broadcast() (netip.Addr, bool) {
	if !s.Prefix.Addr().Is4() || s.Prefix.Bits() > 30 {
		return netip.Addr{}, false
	}
	a := s.Prefix.Addr().As4()
	binary.BigEndian.PutUint32(a[:], binary.BigEndian.Uint32(a[:])|math.MaxUint32>>s.Prefix.Bits())
	return netip.AddrFrom4(a), true
}

// An EndpointKind is the purpose of an endpoint.
type EndpointKind uint8

const (
	// Task is the endpoint of a process: a task of a service, or a container that a
	// user attached.
	Task EndpointKind = iota
	// LoadBalancer is the lb-<network> endpoint that a node has on each network that it
	// has joined. It has an address, answers for VIPs and has no DNS name.
	LoadBalancer
)

// String returns "task" or "load-balancer".
func (k EndpointKind) String() string {
	if k == LoadBalancer {
		return "load-balancer"
	}
	return "task"
}

// An Endpoint is one connection of a sandbox or load balancer to a network.
type Endpoint struct {
	ID        string // unique in the swarm, the key of its gossip records
	Name      string // of the container or task; also a DNS name
	SandboxID string // of a local endpoint; "" for remote ones
	Addr      netip.Addr
	MAC       encap.MAC
	NodeID    string     // gossip name of the owner, as in Snapshot.Peers; "" if unknown
	VTEP      netip.Addr // underlay address of the owner
	Kind      EndpointKind

	// Owner is the ID in the swarm of the node that has signed the endpoint's record.
	// Packets to the endpoint are encrypted for that node only. "" on a plain network.
	Owner string

	ServiceID   string // "" for a container that a user attached
	ServiceName string
	VIP         netip.Addr // virtual address of the service; invalid if it has none
	Aliases     []string   // names of the service
	TaskAliases []string   // names of this endpoint only
	Way         Way        // how connections to VIP are carried
	Balance     Balance    // which task of the service gets a connection
	Disabled    bool       // draining: gets no new connections of its service
	Ports       []Port     // published by its service in ingress mode; on the ingress network only

	// Pending is set while the task is starting or unhealthy. The endpoint can be
	// reached at its address, but gets no connections to its service, except as
	// [Endpoint.AwaitsListener] says. The only name of the service that includes it is members.NAME.
	Pending bool

	// Naming says when Name, TaskAliases and the names of the endpoint's slot resolve.
	Naming Naming
	// Hostname is the task's host name, for reverse lookups. Only tasks in stable slots have it.
	Hostname string

	// PendingProtocols are those on which a starting task does not listen yet, as far as its node knows. A task with a
	// health check has none.
	PendingProtocols Protocols

	// Replaces is set on an endpoint that has taken its service's place. The service's other endpoints
	// then count as draining.
	Replaces bool

	// ClientAddress is the value of the service's label, if the endpoint's node applies it to this endpoint. A task that
	// an update is going to replace keeps its PROXY header, or its lack of one.
	ClientAddress ClientAddress
	// SpecVersion and View are as in [clientaddr.Backend]. Only tasks on the ingress network have them.
	SpecVersion uint64
	View        clientaddr.View

	// NamesClients is set on a load balancer of the ingress network that obeys that label. Kind does not prove that an
	// endpoint is a load balancer: a task looks like one until gossip has brought its names.
	NamesClients bool

	// ClientOnly is set on a local endpoint that accepts no connections, such as the proxy's.
	// Gossip does not carry it.
	ClientOnly bool
}

// An Identity is a node's announcement of its keys on a network, distributed by gossip. It is not verified before the handshake, which contains the certificate
// for Signature.
type Identity struct {
	NodeID    string   // of the swarm, 25 characters
	Static    [32]byte // X25519 public key of the node's handshakes
	Record    [32]byte // Ed25519 public key for the signatures of its endpoint records
	Signature []byte   // of the fields above, with the node's TLS key in the swarm
	VTEP      netip.Addr
	Name      string // gossip name

	// Hostname and Features are hints: no signature covers them. Hostname has passed [CleanHostname].
	Hostname string
	Features Features
}

// A StaticVTEP is a VTEP outside the cluster that was configured when the network was
// created.
type StaticVTEP struct {
	Name string // of the option, ovnd.vtep.<name>
	VTEP netip.Addr
	Port uint16 // UDP, at both ends; 0: the swarm's data port

	// Learn is set if the addresses behind this VTEP are learned from its frames and
	// ARP. Otherwise Addr and MAC are the one inner address behind it.
	Learn bool
	MAC   encap.MAC
	Addr  netip.Addr
}

// Lookup returns the endpoint with the inner address a.
func (s *Snapshot) Lookup(a netip.Addr) (*Endpoint, bool) {
	return s.Endpoints.Get(a)
}

// IsLost reports whether an endpoint is missing only because its node is silent. The ID "" matches any endpoint.
func (s *Snapshot) IsLost(a netip.Addr, endpointID string) bool {
	id, ok := s.Lost.Get(a)
	return ok && (StableID(id) == StableID(endpointID) || endpointID == "") && s.Endpoints.At(a) == nil
}

// IsGroup reports whether a is a multicast or broadcast address, and the network has multicast. s may be nil.
func (s *Snapshot) IsGroup(a netip.Addr) bool {
	if s == nil || !s.Multicast || !a.Is4() && !s.Bridge {
		return false
	}
	return a.IsMulticast() || a == netip.AddrFrom4([4]byte{255, 255, 255, 255}) ||
		slices.ContainsFunc(s.Subnets, func(n Subnet) bool { b, _ := n.Broadcast(); return b == a })
}

// Contains reports whether a is in one of the network's subnets.
func (s *Snapshot) Contains(a netip.Addr) bool {
	return slices.ContainsFunc(s.Subnets, func(n Subnet) bool { return n.Prefix.Contains(a) })
}

// ProxyPrefix and a node's host name are the name of the endpoint from which that node's proxies and forwards connect.
const ProxyPrefix = "proxy-"
