package types

import (
	"net/netip"
	"time"
)

// Status is the answer to GET /ovnd/status: the state of one node. Counters start
// at 0 with the node's process. Rx and Tx have the same direction as in `ip -s
// link`: Rx was received by the described object, Tx was sent by it.
type Status struct {
	// NodeID is the node's ID in the swarm, empty outside a swarm.
	NodeID   string `json:"NodeID"`
	Hostname string `json:"Hostname"`
	// Role is "manager", "worker", "guest", or empty outside a swarm.
	Role string `json:"Role"`
	// State has the values of Docker's Swarm.LocalNodeState: inactive, pending,
	// active, error, locked.
	State string `json:"State"`
	// Error is the reason if State is "error".
	Error   string `json:"Error,omitempty"`
	Version string `json:"Version"`
	PID     int    `json:"PID"`
	// StartedAt is the start time of the node's process.
	StartedAt time.Time `json:"StartedAt"`
	// Uptime in whole seconds.
	Uptime    int64          `json:"Uptime"`
	StateDir  string         `json:"StateDir"`
	Addresses Addresses      `json:"Addresses"`
	Managers  []string       `json:"Managers"`
	Networks  []NetworkState `json:"Networks"`
	Peers     []PeerState    `json:"Peers"`
	Ports     []PortState    `json:"Ports"`
	// Published are the published ports that this node listens on.
	Published []PublishedPort `json:"Published"`
	// Services are the services whose connections this node balances. Flows
	// describes those of their connections that the data plane handles.
	Services []ServiceState `json:"Services"`
	Flows    FlowState      `json:"Flows"`
	// TUN tells whether tasks run in namespaces with TUN devices.
	TUN TUNState `json:"TUN"`
	// IPv6 tells whether tasks get IPv6 if the machine has it. It is nil on macOS and Windows.
	IPv6 *bool `json:"IPv6,omitempty"`
	// UpstreamProxy is the host and port of the proxy that pulls and builds use, or empty.
	UpstreamProxy string `json:"UpstreamProxy,omitempty"`
	// Proxies are the proxies, forwarded ports and exposed programs of this node.
	Proxies []ProxyState `json:"Proxies"`
	// Sidecars are the applications for which this node is a sidecar.
	Sidecars []SidecarState `json:"Sidecars"`
	// Drops counts dropped packets by reason. Reasons without any are absent.
	Drops  map[string]uint64 `json:"Drops"`
	Ledger Ledger            `json:"Ledger"`
	// Sealing is the state of encryption; nil outside a swarm.
	Sealing *Sealing `json:"Sealing,omitempty"`
	// Relay is nil outside a swarm.
	Relay *RelayState `json:"Relay,omitempty"`
	// Limits is nil on macOS and Windows.
	Limits *Limits `json:"Limits,omitempty"`
	// Health is the verdict of the probes.
	Health *Health `json:"Health,omitempty"`
	// Warnings are what is wrong with the node now, errors first.
	Warnings []Warning `json:"Warnings,omitempty"`
	// Faults are the network faults that are in force.
	Faults []Fault `json:"Faults,omitempty"`
	// Guest is nil unless Role is "guest".
	Guest *GuestStatus `json:"Guest,omitempty"`
}

// Health has the reasons why /startupz, /readyz and /livez fail. Each is empty if its probe passes.
type Health struct {
	NotStarted string `json:"NotStarted,omitempty"`
	NotReady   string `json:"NotReady,omitempty"`
	NotLive    string `json:"NotLive,omitempty"`
}

// SidecarState is an application that `up --service` connects to a service.
type SidecarState struct {
	Service string `json:"Service"`
	// Task is the service's task that stands for the application; empty if the
	// swarm has none.
	Task string `json:"Task,omitempty"`
	// Listens is where the application can be reached: an address and port of its
	// machine, the network's device there, or "no port".
	Listens string `json:"Listens,omitempty"`
	// Ready is true if the application gets the service's connections.
	Ready bool `json:"Ready"`
	// Error says why a guest is no instance of the service now.
	Error string `json:"Error,omitempty"`
	// Warning names the service's options that have no effect on a guest.
	Warning string `json:"Warning,omitempty"`
}

// Addresses are the addresses on which a node listens, and the one that it
// advertises.
type Addresses struct {
	// Advertise is the address that other nodes use.
	Advertise netip.Addr `json:"Advertise,omitzero"`
	// Name is the host name whose address is advertised, if the user chose one.
	Name string `json:"Name,omitempty"`
	// Roaming is set if other nodes do not reach the node at Advertise. It then has no gossip
	// port, and a data port of its own on all addresses.
	Roaming bool `json:"Roaming,omitempty"`
	// MeshOnLoopback is set on a roaming worker without --publish-addr. It serves the routing mesh only on loopback.
	MeshOnLoopback bool `json:"MeshOnLoopback,omitempty"`
	// Control is the port of the swarm's managers (TCP), set on managers.
	Control netip.AddrPort `json:"Control,omitzero"`
	// Gossip is NetworkDB's port (TCP and UDP).
	Gossip netip.AddrPort `json:"Gossip,omitzero"`
	// DataPath is the VXLAN port (UDP).
	DataPath netip.AddrPort `json:"DataPath,omitzero"`
	// DNS is the address of the name server for programs of the machine, which
	// knows the names of all networks.
	DNS netip.AddrPort `json:"DNS,omitzero"`
	// API is the path of the node's unix socket.
	API string `json:"API"`
}

// NetworkState is a network that this node has joined.
type NetworkState struct {
	ID   string `json:"Id"`
	Name string `json:"Name"`
	// VNI is the VXLAN network identifier, 24 bits.
	VNI uint32 `json:"VNI"`
	// MTU is the MTU inside the network in bytes.
	MTU     int            `json:"MTU"`
	Subnets []netip.Prefix `json:"Subnets"`
	// Endpoints counts all endpoints in the cluster, LocalEndpoints those on this
	// node.
	Endpoints      int `json:"Endpoints"`
	LocalEndpoints int `json:"LocalEndpoints"`
	// Encrypted is true if packets between nodes are encrypted.
	Encrypted bool `json:"Encrypted,omitempty"`
	// Peers are the other VTEPs known on this network.
	Peers int `json:"Peers"`
	// Drops counts this network's dropped packets by reason.
	Drops map[string]uint64 `json:"Drops,omitempty"`
}

// PeerState is another VTEP with which this node exchanges packets.
type PeerState struct {
	// Name of the node at this address in gossip, empty if it is unknown.
	Name string `json:"Name"`
	// Hostname is empty on a worker if the peer is Docker's.
	Hostname string     `json:"Hostname,omitempty"`
	IP       netip.Addr `json:"IP"`
	// Device is true for an external VXLAN device.
	Device bool `json:"Device,omitempty"`
	// Path is how packets reach the node, if NAT lies between: "direct", "by HOST", or
	// "looking for a path".
	Path string `json:"Path,omitempty"`
	// Packets is [PacketsSealed], [PacketsClear] or [PacketsMixed].
	Packets string `json:"Packets,omitempty"`
	// RoundTrip in seconds, to the node or to the relay of Path. 0: not measured.
	RoundTrip float64 `json:"RoundTrip,omitempty"`
	// Networks that both have joined, by name.
	Networks []string `json:"Networks"`
	// NodeID is the node's ID in the swarm, set if both have joined an encrypted
	// network.
	NodeID string `json:"NodeID,omitempty"`
	// Sessions that encrypted networks need with the node, including those that do
	// not exist yet.
	Sessions []Session `json:"Sessions,omitempty"`
	Traffic
}

// PortState is a port of the node's switch, which is the other end of a sandbox's
// interface. Rx and Tx have the direction that the sandbox sees.
type PortState struct {
	// Name is the name of the sandbox or task.
	Name       string       `json:"Name"`
	Network    string       `json:"Network"`
	NetworkID  string       `json:"NetworkID"`
	EndpointID string       `json:"EndpointID"`
	Addresses  []netip.Addr `json:"Addresses"`
	MacAddress string       `json:"MacAddress"`
	Traffic
}

// PublishedPort is a published port on this node.
type PublishedPort struct {
	Port     uint16       `json:"Port"`
	Protocol string       `json:"Protocol"`
	Service  string       `json:"Service,omitempty"` // name; empty while the service starts
	Addrs    []netip.Addr `json:"Addrs"`             // addresses of the machine; empty if the port is not open
	// At is the port that stands in for Port because the node may not bind that; 0: none.
	At uint16 `json:"At,omitempty"`
	// Error is the reason why the port is not open.
	Error string `json:"Error,omitempty"`
}

// Traffic counts inner packets as after segmentation, and their bytes with IP
// headers and without outer headers.
type Traffic struct {
	RxPackets uint64 `json:"RxPackets"`
	RxBytes   uint64 `json:"RxBytes"`
	TxPackets uint64 `json:"TxPackets"`
	TxBytes   uint64 `json:"TxBytes"`
}

// Ledger has the totals of the data plane in packets. When no packets are in
// transit, Sent = Delivered + Dropped.
type Ledger struct {
	// Sent to the switch, by sandboxes and from the underlay.
	Sent uint64 `json:"Sent"`
	// Delivered by the switch, to sandboxes and to the underlay.
	Delivered uint64 `json:"Delivered"`
	// Dropped by the switch, for any reason.
	Dropped uint64 `json:"Dropped"`
}
