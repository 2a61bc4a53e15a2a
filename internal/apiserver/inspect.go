package apiserver

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// inspect is network.Inspect with its fields in the order of Docker 28: the docker CLI
// prints the response unchanged.
type inspect struct {
	Name       string
	ID         string `json:"Id"`
	Created    time.Time
	Scope      string
	Driver     string
	EnableIPv4 bool
	EnableIPv6 bool
	IPAM       network.IPAM
	Internal   bool
	Attachable bool
	Ingress    bool
	ConfigFrom network.ConfigReference
	ConfigOnly bool
	Containers map[string]network.EndpointResource
	Options    map[string]string
	Labels     map[string]string
	Peers      []types.Peer                   `json:",omitempty"`
	Services   map[string]network.ServiceInfo `json:",omitempty"`
	Status     *network.Status                `json:",omitempty"`
	// Sealing and Devices are ovnd's own fields. Sealing has the state of the encrypted sessions with the other nodes.
	Sealing *types.NetworkSealing `json:",omitempty"`
	Devices []device              `json:",omitempty"`
}

// inspectNetwork combines a network and this node's snapshot of it in Docker's format.
// Containers has the endpoints of this node, Peers all nodes on the network and, if
// verbose is set, Services the tasks of all nodes. They are null without a snapshot.
func inspectNetwork(n network.Network, snap *directory.Snapshot, self string, verbose bool) inspect {
	out := inspect{
		Name: n.Name, ID: n.ID, Created: n.Created, Scope: n.Scope, Driver: n.Driver,
		EnableIPv4: n.EnableIPv4, EnableIPv6: n.EnableIPv6, IPAM: n.IPAM,
		Internal: n.Internal, Attachable: n.Attachable, Ingress: n.Ingress,
		ConfigFrom: n.ConfigFrom, ConfigOnly: n.ConfigOnly, Options: n.Options, Labels: n.Labels,
	}
	if snap == nil && n.Scope == "local" {
		out.Containers = map[string]network.EndpointResource{}
	}
	if snap == nil {
		return out
	}
	if out.Labels == nil {
		out.Labels = map[string]string{}
	}
	out.Containers = map[string]network.EndpointResource{}
	for _, ep := range snap.Endpoints.All() {
		if ep.NodeID == self && !ep.IsTestCommand() {
			key := containerKey(snap, ep)
			out.Containers[key] = bothAddresses(endpointResource(snap, ep), out.Containers[key])
		}
	}
	out.Peers = peers(snap)
	if verbose {
		out.Services = services(snap)
	}
	return out
}

// addPackets says for each peer whether a network's packets to it are sealed.
func addPackets(backend NetworkBackend, networkID string, peers []types.Peer) {
	for i := range peers {
		peers[i].Packets = backend.Packets(networkID, peers[i].IP)
	}
}

// containerKey returns the key of an endpoint in Containers: the container's ID, or
// Docker's name for the sandbox of a load balancer.
func containerKey(snap *directory.Snapshot, ep *directory.Endpoint) string {
	switch {
	case ep.Kind == directory.LoadBalancer && snap.Ingress:
		return "ingress-sbox"
	case ep.Kind == directory.LoadBalancer:
		return "lb-" + snap.Name
	case ep.SandboxID != "":
		return ep.SandboxID
	}
	return ep.ID
}

// endpointName returns the name that inspect shows. A load balancer has no name of its
// own and gets one here.
func endpointName(snap *directory.Snapshot, ep *directory.Endpoint) string {
	if ep.Kind == directory.LoadBalancer {
		return snap.Name + "-endpoint"
	}
	return ep.Name
}

// bothAddresses combines a container's IPv4 and IPv6 endpoints.
func bothAddresses(res, other network.EndpointResource) network.EndpointResource {
	if !res.IPv4Address.IsValid() {
		res.IPv4Address = other.IPv4Address
	}
	if !res.IPv6Address.IsValid() {
		res.IPv6Address = other.IPv6Address
	}
	return res
}

func endpointResource(snap *directory.Snapshot, ep *directory.Endpoint) network.EndpointResource {
	res := network.EndpointResource{
		Name:       endpointName(snap, ep),
		EndpointID: ep.ID,
		MacAddress: slices.Clone(ep.MAC[:]),
	}
	// Docker shows the address with the prefix length of its subnet.
	prefix := netip.PrefixFrom(ep.Addr, ep.Addr.BitLen())
	for _, sub := range snap.Subnets {
		if sub.Prefix.Contains(ep.Addr) {
			prefix = netip.PrefixFrom(ep.Addr, sub.Prefix.Bits())
		}
	}
	if ep.Addr.Is4() {
		res.IPv4Address = prefix
	} else {
		res.IPv6Address = prefix
	}
	return res
}

// services groups the endpoints of all nodes by service. As in Docker, endpoints
// without a service have the empty name. Load balancers, and endpoints that are not
// announced yet, are left out.
func services(snap *directory.Snapshot) map[string]network.ServiceInfo {
	list := map[string]network.ServiceInfo{}
	for _, ep := range byAddress(snap) {
		if ep.Kind == directory.LoadBalancer || ep.Pending {
			continue
		}
		s, ok := list[ep.ServiceName]
		if !ok {
			s = network.ServiceInfo{VIP: ep.VIP, Ports: servicePorts(snap.Services.At(ep.ServiceID))}
		}
		s.Tasks = append(s.Tasks, network.Task{
			Name:       ep.Name,
			EndpointID: ep.ID,
			EndpointIP: ep.Addr,
			Info:       map[string]string{"Host IP": ep.VTEP.String()},
		})
		list[ep.ServiceName] = s
	}
	return list
}

// servicePorts returns a service's published ports in Docker's format.
func servicePorts(s *directory.Service) []string {
	list := []string{}
	if s == nil {
		return list
	}
	for _, p := range s.Ports {
		list = append(list, fmt.Sprintf("Target: %d, Publish: %d", p.Target, p.Published))
	}
	return list
}

// hasEndpoints reports whether this node has sandboxes on the network.
func hasEndpoints(snap *directory.Snapshot, self string) bool {
	if snap == nil {
		return false
	}
	for _, ep := range snap.Endpoints.All() {
		if ep.NodeID == self && ep.Kind != directory.LoadBalancer {
			return true
		}
	}
	return false
}

func byAddress(snap *directory.Snapshot) []*directory.Endpoint {
	return slices.SortedFunc(snap.Endpoints.Values(), func(a, b *directory.Endpoint) int {
		return a.Addr.Compare(b.Addr)
	})
}

func peers(snap *directory.Snapshot) []types.Peer {
	list := make([]types.Peer, 0, len(snap.Peers))
	hostnames := snap.Hostnames()
	for addr, name := range snap.Peers {
		list = append(list, types.Peer{Name: name, IP: addr, Hostname: hostnames[addr]})
	}
	slices.SortFunc(list, func(a, b types.Peer) int {
		return cmp.Or(a.IP.Compare(b.IP), cmp.Compare(a.Name, b.Name))
	})
	return list
}
