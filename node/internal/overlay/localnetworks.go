package overlay

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// Driver and scope of the node's own networks.
const (
	DriverBridge = "bridge"
	ScopeLocal   = "local"
)

const (
	// localMTU needs no room for VXLAN, because these packets never leave the node.
	localMTU = 1500
	// optionMTU is the driver option for a network's MTU.
	optionMTU = "com.docker.network.driver.mtu"
	// maxLocalNetworks is greater than the number of subnets in the pools.
	maxLocalNetworks = 1024
	// localIDLen is the length of local networks' IDs. IDs of the swarm's networks are
	// shorter.
	localIDLen = 64
)

// LocalNetworks are this node's own networks, of driver bridge. Containers on one reach
// each other, also by name, and none of its packets leave the node. The switch treats
// them as networks without peers. Their gateways lead to the gateway bridge, and so to other
// machines.
type LocalNetworks struct {
	store  *directory.Store
	events *model.EventLog
	file   string
	taken  func() (others, routes []netip.Prefix) // the subnets of the node's other networks, and the machine's routes
	// gateways has the IPv4 gateways that lead out, with the IDs of their networks.
	// The switch's workers read it, and must not wait for mu.
	gateways sync.Map

	mu   sync.Mutex
	byID map[string]*localNetwork
}

type localNetwork struct {
	network.Network
	vni  encap.VNI
	last map[netip.Prefix]netip.Addr // the last assigned address, by subnet
	used map[netip.Addr]string       // the containers by address
	snap *directory.Snapshot         // nil if there is no endpoint
}

// IsLocalNetwork reports whether an ID belongs to one of the node's own networks.
func IsLocalNetwork(id string) bool { return len(id) == localIDLen }

// openLocalNetworks loads the node's networks, and creates the predefined ones.
func openLocalNetworks(store *directory.Store, events *model.EventLog, file string, taken func() (others, routes []netip.Prefix)) (*LocalNetworks, error) {
	l := &LocalNetworks{store: store, events: events, file: file, taken: taken, byID: make(map[string]*localNetwork)}
	saved, err := statedir.LoadOrSetAside[[]network.Network](file)
	if err != nil {
		return nil, fmt.Errorf("this node's own networks: %w", err)
	}
	for _, n := range saved {
		l.addLocked(n)
	}
	if len(saved) > 0 {
		return l, nil
	}
	for name, driver := range map[string]string{network.NetworkHost: "host", network.NetworkNone: "null"} {
		l.addLocked(network.Network{
			Name: name, ID: model.NewID(), Created: time.Now(), Scope: ScopeLocal, Driver: driver, EnableIPv4: true,
			IPAM: network.IPAM{Driver: "default", Config: []network.IPAMConfig{}}, Options: map[string]string{}, Labels: map[string]string{},
		})
	}
	subnet, err := l.freeSubnetLocked()
	if err != nil {
		return nil, err
	}
	l.addLocked(network.Network{
		Name: network.NetworkBridge, ID: model.NewID(), Created: time.Now(), Scope: ScopeLocal, Driver: DriverBridge, EnableIPv4: true,
		IPAM:    network.IPAM{Driver: "default", Config: []network.IPAMConfig{{Subnet: subnet, Gateway: subnet.Addr().Next()}}},
		Options: map[string]string{"com.docker.network.bridge.default_bridge": "true", optionMTU: strconv.Itoa(localMTU)}, Labels: map[string]string{},
	})
	return l, l.saveLocked()
}

// addLocked adds a network. Its VNI is outside the range of the swarm's networks, which
// count up from 4096.
func (l *LocalNetworks) addLocked(n network.Network) {
	vni := encap.MaxVNI
	for slices.ContainsFunc(slices.Collect(maps.Values(l.byID)), func(o *localNetwork) bool { return o.vni == vni }) {
		vni--
	}
	l.byID[n.ID] = &localNetwork{Network: n, vni: vni, last: make(map[netip.Prefix]netip.Addr), used: make(map[netip.Addr]string)}
	for _, c := range n.IPAM.Config {
		if c.Gateway.Is4() && !n.Internal {
			l.gateways.Store(c.Gateway, n.ID)
		}
	}
}

func (l *LocalNetworks) deleteLocked(id string) {
	for _, c := range l.byID[id].IPAM.Config {
		l.gateways.CompareAndDelete(c.Gateway, id)
	}
	delete(l.byID, id)
}

func (l *LocalNetworks) isGateway(a netip.Addr) bool {
	_, ok := l.gateways.Load(a)
	return ok
}

func (l *LocalNetworks) saveLocked() error {
	list := make([]network.Network, 0, len(l.byID))
	for _, n := range l.byID {
		list = append(list, n.Network)
	}
	slices.SortFunc(list, func(a, b network.Network) int { return a.Created.Compare(b.Created) })
	return jsonfile.Save(l.file, list)
}

// List returns all networks, sorted by name.
func (l *LocalNetworks) List() []network.Network {
	l.mu.Lock()
	defer l.mu.Unlock()
	list := make([]network.Network, 0, len(l.byID))
	for _, n := range l.byID {
		list = append(list, n.Network)
	}
	slices.SortFunc(list, func(a, b network.Network) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID)) })
	return list
}

// Find returns the network with this ID or name.
func (l *LocalNetworks) Find(term string) (network.Network, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, n := range l.byID {
		if n.ID == term || n.Name == term {
			return n.Network, true
		}
	}
	return network.Network{}, false
}

// Create creates a network of driver bridge.
func (l *LocalNetworks) Create(req network.CreateRequest) (id string, err error) {
	n := network.Network{
		Name: req.Name, ID: model.NewID(), Created: time.Now(), Scope: ScopeLocal, Driver: DriverBridge, EnableIPv4: true,
		EnableIPv6: req.EnableIPv6 != nil && *req.EnableIPv6, Internal: req.Internal, Attachable: req.Attachable, Options: req.Options, Labels: req.Labels,
		IPAM: network.IPAM{Driver: "default", Options: map[string]string{}},
	}
	if n.Options == nil {
		n.Options = map[string]string{}
	}
	if n.Labels == nil {
		n.Labels = map[string]string{}
	}
	switch {
	case slices.Contains([]string{network.NetworkBridge, network.NetworkHost, network.NetworkNone, network.NetworkDefault}, req.Name):
		return "", cerrdefs.ErrPermissionDenied.WithMessage(fmt.Sprintf("operation is not permitted on predefined %s network ", req.Name))
	case req.EnableIPv4 != nil && !*req.EnableIPv4:
		return "", cerrdefs.ErrInvalidArgument.WithMessage("local networks of ovnd always have IPv4 addresses: leave --ipv4=false out")
	case req.Ingress:
		return "", cerrdefs.ErrInvalidArgument.WithMessage("an ingress network belongs to the swarm: use --driver overlay")
	}
	if _, err := mtuOf(n); err != nil {
		return "", err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.byID) >= maxLocalNetworks {
		return "", cerrdefs.ErrUnavailable.WithMessage(fmt.Sprintf("this node already has %d local networks: remove some with 'docker network prune'", maxLocalNetworks))
	}
	for _, o := range l.byID {
		if o.Name == req.Name {
			return "", cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("network with name %s already exists", req.Name))
		}
	}
	if req.IPAM != nil {
		if req.IPAM.Driver != "" && req.IPAM.Driver != "default" {
			return "", cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("ovnd has no IPAM driver %q: leave --ipam-driver out", req.IPAM.Driver))
		}
		n.IPAM.Options = maps.Clone(req.IPAM.Options)
		n.IPAM.Config = slices.Clone(req.IPAM.Config)
	}
	if err := l.completeLocked(&n); err != nil {
		return "", err
	}
	l.addLocked(n)
	if err := l.saveLocked(); err != nil {
		l.deleteLocked(n.ID)
		return "", err
	}
	l.publish(n, events.ActionCreate, nil)
	return n.ID, nil
}

// Remove removes a network that has no containers.
func (l *LocalNetworks) Remove(id string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := l.byID[id]
	if n == nil {
		return cerrdefs.ErrNotFound.WithMessage("network " + id + " not found")
	}
	if len(n.used) > 0 {
		return cerrdefs.ErrPermissionDenied.WithMessage(fmt.Sprintf("error while removing network: network %s id %s has active endpoints: it is in use", n.Name, n.ID))
	}
	l.deleteLocked(id)
	l.publish(n.Network, events.ActionDestroy, nil)
	return l.saveLocked()
}

func (l *LocalNetworks) publish(n network.Network, action events.Action, attributes map[string]string) {
	all := map[string]string{"name": n.Name, "type": n.Driver}
	maps.Copy(all, attributes)
	l.events.Publish(events.Message{Type: events.NetworkEventType, Action: action, Actor: events.Actor{ID: n.ID, Attributes: all}})
}

// mtuOf returns the MTU that a network's options set.
func mtuOf(n network.Network) (int, error) {
	text, ok := n.Options[optionMTU]
	if !ok {
		return localMTU, nil
	}
	mtu, err := strconv.Atoi(text)
	if err != nil || mtu < 68 || mtu > 65535 {
		return 0, cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("%s=%s: want 68 to 65535", optionMTU, text))
	}
	return mtu, nil
}

// Acquire assigns a container an address in each subnet of a network. It uses the
// addresses in want that are in a subnet. The caller must call release.
func (l *LocalNetworks) Acquire(id, containerID string, want ...netip.Addr) (model.Attachment, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := l.byID[id]
	if n == nil {
		return model.Attachment{}, cerrdefs.ErrNotFound.WithMessage("network " + id + " not found")
	}
	addrs, err := n.addresses(want)
	if err != nil {
		return model.Attachment{}, err
	}
	for _, addr := range addrs {
		n.used[addr.Addr()] = containerID
	}
	if n.snap == nil {
		if err := l.beginLocked(n); err != nil {
			return model.Attachment{}, err
		}
	}
	return model.Attachment{ContainerID: containerID, Network: n.forSandbox(), Addrs: addrs}, nil
}

func (n *localNetwork) forSandbox() model.Network {
	subnets := make([]directory.Subnet, 0, len(n.IPAM.Config))
	for _, c := range n.IPAM.Config {
		subnets = append(subnets, directory.Subnet{Prefix: c.Subnet, Gateway: c.Gateway})
	}
	return model.Network{
		ID: n.ID, Name: n.Name, VNI: n.vni, Subnets: subnets,
		Options: n.Options, Labels: n.Labels, Internal: n.Internal, Attachable: true, Created: n.Created,
	}
}

// beginLocked adds the network to the switch and the resolver.
func (l *LocalNetworks) beginLocked(n *localNetwork) error {
	mtu, err := mtuOf(n.Network)
	if err != nil {
		return err
	}
	s := n.forSandbox()
	n.snap = &directory.Snapshot{
		Version: 1, ID: n.ID, Name: n.Name, VNI: n.vni, Subnets: s.Subnets, MTU: mtu, Internal: n.Internal, Attachable: true,
		Multicast: true, Bridge: true, Created: n.Created, Labels: n.Labels, Options: n.Options,
	}
	l.store.Publish(n.snap)
	return nil
}

// restore records the addresses of a container that survived a restart of the node.
func (l *LocalNetworks) restore(id, containerID string, addrs []netip.Prefix) (*directory.Snapshot, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := l.byID[id]
	if n == nil {
		return nil, errors.New("its network was removed")
	}
	for _, addr := range addrs {
		n.used[addr.Addr()] = containerID
	}
	if n.snap == nil {
		if err := l.beginLocked(n); err != nil {
			return nil, err
		}
	}
	return n.snap, nil
}

// Release frees the addresses of a container on a network.
func (l *LocalNetworks) Release(id, containerID string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := l.byID[id]
	if n == nil {
		return
	}
	maps.DeleteFunc(n.used, func(_ netip.Addr, owner string) bool { return owner == containerID })
	if len(n.used) == 0 && n.snap != nil {
		n.snap = nil
		l.store.Remove(id)
	}
}

// setEndpoint adds or replaces an endpoint at each address of its container on the
// network.
func (l *LocalNetworks) setEndpoint(id string, ep directory.Endpoint) error {
	return l.change(id, func(n *localNetwork, s *directory.Snapshot) {
		for addr, owner := range n.used {
			if owner == ep.SandboxID {
				at := ep
				at.Addr = addr
				s.Endpoints = s.Endpoints.With(addr, &at)
			}
		}
	})
}

func (l *LocalNetworks) removeEndpoint(id, endpointID string) error {
	return l.change(id, func(_ *localNetwork, s *directory.Snapshot) {
		for addr, ep := range s.Endpoints.All() {
			if ep.ID == endpointID {
				s.Endpoints = s.Endpoints.Without(addr)
			}
		}
	})
}

// change publishes a new version of a network.
func (l *LocalNetworks) change(id string, f func(*localNetwork, *directory.Snapshot)) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := l.byID[id]
	if n == nil || n.snap == nil {
		return fmt.Errorf("this node has no network %s", id)
	}
	next := *n.snap
	next.Version++
	f(n, &next)
	n.snap = &next
	l.store.Publish(n.snap)
	return nil
}
