package overlay

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/discovery"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/access"
	"github.com/ovnd/ovnd/internal/policy/fault"
	"github.com/ovnd/ovnd/netstack"
)

// A source publishes the snapshots of the joined networks in the directory, and tells others of this
// node's endpoints. It is gossip on a member (*discovery.Discovery, which documents the methods), and
// the manager on a guest.
type source interface {
	JoinNetwork(cfg discovery.NetworkConfig) error
	LeaveNetwork(id string)
	AddEndpoint(id string, ep directory.Endpoint) error
	RemoveEndpoint(id, endpointID string) error
	Applied(id string, version uint64)
}

// networks holds the networks that this node has joined: those of its sandboxes, and
// the ingress network, whose published ports every node serves. The node joins a
// network at its first use and leaves it after the last.
type networks struct {
	log      *slog.Logger
	store    *directory.Store
	source   source
	local    *LocalNetworks // this node's own
	sw       *dataplane.Switch
	vtep     netip.Addr
	hostname string
	drops    *drops.Counters
	sockets  *localSockets
	rules    *access.Enforcer
	faults   *fault.Set
	flows    *flowlog.Log // may be nil
	// publish are the machine's addresses at which published ports are served. With
	// publishAll they are served at all other addresses too.
	publish        []netip.Addr
	publishAll     bool
	meshOnLoopback bool     // see Overlay.keepsMeshOnLoopback
	noIngress      bool     // ports in ingress mode do not listen on the machine: see model.TestRun
	taskDialers    sync.Map // netstack.TaskDialer, by the ID of an endpoint on the ingress network
	hostPorts      *netstack.HostPorts
	file           string // keeps lbs for a start without managers
	peers          peerWatcher

	mu     sync.Mutex
	joined map[string]*joinedNetwork
	lbs    map[string]ownBalancer // this node's own, by network ID
	closed bool
}

// A peerWatcher learns of the other nodes on the joined networks. Its functions must not block.
type peerWatcher struct {
	changed   func()
	restarted func(before *directory.Snapshot, vtep netip.Addr) // see [Host]
}

// noPeers is the peerWatcher of a guest, whose directory has no nodes.
var noPeers = peerWatcher{func() {}, func(*directory.Snapshot, netip.Addr) {}}

// An ownBalancer is the address that the swarm has given to this node's load balancer on a
// network. It is stored with its endpoint's ID: with a new ID after each start, other nodes
// would see two endpoints at one address.
type ownBalancer struct {
	cluster.LoadBalancer
	EndpointID string
}

type joinedNetwork struct {
	refs     int
	lb       *directory.Endpoint // of this node's load balancer; nil: none yet
	balancer *Balancer           // at lb
	lease    *leasedBalancer     // nil: only the swarm gives the balancer an address
	// ingressUse says that the node itself holds one of refs.
	ingressUse bool
	nodes      map[string]directory.Identity // at the last call of peers.changed
	runs       peerRuns
}

// sameNode reports whether a node has the same key and address.
func sameNode(a, b directory.Identity) bool { return a.Static == b.Static && a.VTEP == b.VTEP }

func newNetworks(o *Overlay, from source, sw *dataplane.Switch, vtep netip.Addr, drops *drops.Counters, peers peerWatcher) *networks {
	rules := access.NewEnforcer(sw, o.Store, filepath.Join(o.gossipDir(), "rules.json"), o.sockets.review, o.log)
	return &networks{
		log: o.log, store: o.Store, source: from, local: o.Local, sw: sw, vtep: vtep, hostname: o.cfg.Hostname, peers: peers,
		drops: drops, flows: o.Flows, sockets: &o.sockets, hostPorts: &o.HostPorts, file: filepath.Join(o.gossipDir(), "networks.json"),
		rules: rules, faults: fault.NewSet(sw.SetFaults), joined: make(map[string]*joinedNetwork), lbs: make(map[string]ownBalancer),
	}
}

// Acquire counts one more use of a network and returns its snapshot. The first use
// joins the network. The caller must call release once.
func (n *networks) Acquire(net model.Network) (*directory.Snapshot, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.acquireLocked(net)
}

func (n *networks) acquireLocked(net model.Network) (*directory.Snapshot, error) {
	if n.closed {
		return nil, errors.New("the node is leaving its swarm")
	}
	if IsLocalNetwork(net.ID) { // it exists while it has endpoints
		n.syncLocked(net.ID)
		return n.store.Load(net.ID), nil
	}
	j := n.joined[net.ID]
	if j == nil {
		if err := n.source.JoinNetwork(networkConfig(net)); err != nil {
			return nil, fmt.Errorf("join network %s: %w", net.Name, err)
		}
		j = &joinedNetwork{}
		n.joined[net.ID] = j
		n.syncLocked(net.ID)
		n.publishLBLocked(net.ID, j)
	}
	j.refs++
	return n.store.Load(net.ID), nil
}

// Release ends one use of a network and leaves it after the last.
func (n *networks) Release(id string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.releaseLocked(id)
}

func (n *networks) releaseLocked(id string) {
	j := n.joined[id]
	if j == nil {
		return
	}
	j.refs--
	if j.refs > 0 {
		return
	}
	n.stopBalancerLocked(j)
	j.lease.end()
	delete(n.joined, id)
	n.source.LeaveNetwork(id)
	n.syncLocked(id)
}

// ReleaseFor ends a sandbox's use of a network. On a local network it also frees the
// sandbox's address.
func (n *networks) ReleaseFor(id, sandboxID string) {
	if IsLocalNetwork(id) {
		n.local.Release(id, sandboxID)
		return
	}
	n.Release(id)
}

// Restore is like Acquire for a sandbox that survived a restart of the node. On a local
// network it also takes the sandbox's addresses. The caller must call ReleaseFor once.
func (n *networks) Restore(att model.Attachment, sandboxID string) error {
	if IsLocalNetwork(att.Network.ID) {
		if _, err := n.local.restore(att.Network.ID, sandboxID, att.Addrs); err != nil {
			return err
		}
	}
	_, err := n.Acquire(att.Network)
	return err
}

// AddEndpoint announces an endpoint or its new state. Other nodes learn of it if they
// are on the network.
func (n *networks) AddEndpoint(id string, ep directory.Endpoint) error {
	if IsLocalNetwork(id) {
		return n.local.setEndpoint(id, ep)
	}
	return n.source.AddEndpoint(id, ep)
}

func (n *networks) RemoveEndpoint(id, endpointID string) error {
	if IsLocalNetwork(id) {
		return n.local.removeEndpoint(id, endpointID)
	}
	return n.source.RemoveEndpoint(id, endpointID)
}

// close stops the load balancers. The networks themselves end with gossip.
func (n *networks) close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.closed = true
	for _, j := range n.joined {
		n.stopBalancerLocked(j)
	}
}

// forget removes the networks from the directory, because the directory outlives the
// membership.
func (n *networks) forget() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for id := range n.joined {
		n.source.LeaveNetwork(id)
	}
}

// setLoadBalancers starts load balancers at the addresses that the swarm has given
// to this node, and stops all others.
func (n *networks) setLoadBalancers(list []cluster.LoadBalancer) {
	n.mu.Lock()
	defer n.mu.Unlock()
	lbs := make(map[string]ownBalancer, len(list))
	for _, lb := range list {
		own := n.lbs[lb.Network.ID]
		if own.EndpointID == "" || own.Addr != lb.Addr {
			own.EndpointID = model.NewID()
		}
		own.LoadBalancer = lb
		lbs[lb.Network.ID] = own
	}
	n.lbs = lbs
	// First leave a removed ingress network, so that a new one can take its place.
	for id, j := range n.joined {
		if _, ok := n.lbs[id]; !ok && j.ingressUse {
			j.ingressUse = false
			n.releaseLocked(id)
		}
	}
	for _, lb := range list {
		if lb.Network.Ingress {
			n.useIngressLocked(lb.Network)
		}
	}
	for id, j := range n.joined {
		n.publishLBLocked(id, j)
	}
	if err := jsonfile.UpdateCache(n.file, slices.Collect(maps.Values(lbs))); err != nil {
		n.log.Warn("cannot save the addresses of this node's load balancers: after its next start, the node needs a manager", "error", err)
	}
}

// restoreBalancers starts the load balancers of the last run, so that the node can work
// before a manager answers.
func (n *networks) restoreBalancers() {
	var saved []ownBalancer
	if err := jsonfile.Load(n.file, &saved); err != nil {
		n.log.Warn("cannot load the addresses of this node's load balancers: services wait for a manager", "error", err)
		return
	}
	if len(saved) == 0 {
		return
	}
	list := make([]cluster.LoadBalancer, len(saved))
	n.mu.Lock()
	for i, lb := range saved {
		n.lbs[lb.Network.ID], list[i] = lb, lb.LoadBalancer
	}
	n.mu.Unlock()
	n.setLoadBalancers(list)
}

// useIngressLocked counts the node itself as a user of the ingress network.
func (n *networks) useIngressLocked(net model.Network) {
	if j := n.joined[net.ID]; j != nil && j.ingressUse {
		return
	}
	if _, err := n.acquireLocked(net); err != nil {
		n.log.Warn("this node cannot serve published ports", "error", err)
		return
	}
	n.joined[net.ID].ingressUse = true
}

// publishLBLocked publishes the lb-<network> endpoint and starts its load balancer
// at the address that the swarm has given to this node or at a leased one, or removes both.
func (n *networks) publishLBLocked(id string, j *joinedNetwork) {
	lb, ok := n.lbs[id]
	leased := j.lease != nil
	leaseInUse := leased && j.lb != nil && j.lb.ID == j.lease.EndpointID
	keepsLease := !ok || leaseInUse // a change would reset connections
	if leased && keepsLease {
		lb, ok = j.lease.ownBalancer, true
	}
	if j.lb != nil && ok && j.lb.Addr == lb.Addr.Addr() {
		return
	}
	if j.lb != nil {
		n.stopBalancerLocked(j)
		if err := n.source.RemoveEndpoint(id, j.lb.ID); err != nil {
			n.log.Warn("cannot withdraw the endpoint of a load balancer", "network", id, "error", err)
		}
		j.lb = nil
	}
	snap := n.store.Load(id)
	if !ok || snap == nil || n.closed {
		return
	}
	ep := directory.Endpoint{
		ID: lb.EndpointID, Name: "lb-" + snap.Name, Addr: lb.Addr.Addr(), MAC: encap.EndpointMAC(lb.Addr.Addr()),
		VTEP: n.vtep, Kind: directory.LoadBalancer, NamesClients: snap.Ingress,
	}
	if err := n.source.AddEndpoint(id, ep); err != nil {
		n.log.Warn("cannot publish the endpoint of a load balancer", "network", id, "error", err)
		return
	}
	j.lb = &ep
	n.startBalancerLocked(id, j, lb.Addr)
}

func (n *networks) startBalancerLocked(id string, j *joinedNetwork, addr netip.Prefix) {
	snap := n.store.Load(id)
	b, err := n.startBalancer(snap, j.lb, addr)
	if err != nil {
		n.log.Error("cannot start the load balancer of a network", "network", snap.Name, "error", err)
		return
	}
	if snap.Ingress && !n.noIngress {
		addrs, all := n.meshAddrs()
		b.publishPorts(netstack.IngressConfig{
			Addrs: addrs, AllAddrs: all, Balancer: b.Balancer, Node: n.hostname, Log: n.log, Drops: n.drops,
			ReleaseUDPPort: n.sw.ReleaseUDPPort, HostPorts: n.hostPorts, Flows: n.flows, Rules: n.rules, TaskDialer: n.taskDialer,
		}, snap)
	}
	j.balancer = b
}

func (n *networks) stopBalancerLocked(j *joinedNetwork) {
	if j.balancer == nil {
		return
	}
	if err := j.balancer.stop(); err != nil {
		n.log.Warn("cannot stop a load balancer", "error", err)
	}
	j.balancer = nil
}

// ingress returns the server of published ports, or nil while this node has no
// address on the ingress network.
func (n *networks) ingress() *netstack.Ingress {
	if b, _ := n.IngressBalancer(); b != nil {
		return b.ingress
	}
	return nil
}

// IngressBalancer returns the load balancer of the ingress network and the network, or
// nil while this node has no address there.
func (n *networks) IngressBalancer() (*Balancer, *directory.Snapshot) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for id, j := range n.joined {
		if j.balancer != nil && j.balancer.onIngress {
			return j.balancer, n.store.Load(id)
		}
	}
	return nil, nil
}

// BalancerOf returns the load balancer of a network, or nil.
func (n *networks) BalancerOf(id string) *Balancer {
	n.mu.Lock()
	defer n.mu.Unlock()
	if j := n.joined[id]; j != nil {
		return j.balancer
	}
	return nil
}

// follower returns a function that passes changes of the directory to the data plane until its context ends. It
// subscribes at once: a later subscription would miss a network that has come and gone. The caller must run the function.
func (n *networks) follower() func(context.Context) error {
	changes, cancel := n.store.Subscribe()
	return func(ctx context.Context) error {
		context.AfterFunc(ctx, cancel) // closes the channel
		for id := range changes {
			n.mu.Lock()
			n.syncLocked(id)
			n.mu.Unlock()
		}
		return nil
	}
}

// syncLocked passes the current snapshot of a network to the data plane and the load
// balancer. The caller holds the lock, which keeps the snapshots in order.
func (n *networks) syncLocked(id string) {
	snap, j := n.store.Load(id), n.joined[id]
	if IsLocalNetwork(id) && snap != nil {
		n.sw.SetNetwork(snap)
		return
	}
	if snap == nil || j == nil {
		n.sw.RemoveNetwork(id)
		n.peers.changed()
		return
	}
	// The load balancer first: it sends resets from VIPs that the switch must still
	// know.
	if j.balancer != nil {
		j.balancer.update(snap)
	}
	if snap.Encrypted || !maps.EqualFunc(j.nodes, snap.Identities, sameNode) {
		j.nodes = snap.Identities
		n.peers.changed()
	}
	n.sw.SetNetwork(snap)
	n.source.Applied(id, snap.Version)
	j.runs.update(snap, n.peers.restarted)
}

func networkConfig(net model.Network) discovery.NetworkConfig {
	return discovery.NetworkConfig{
		ID: net.ID, Name: net.Name, VNI: net.VNI, Subnets: net.Subnets,
		Options: net.Options, Labels: net.Labels,
		Internal: net.Internal, Attachable: net.Attachable, Ingress: net.Ingress, Created: net.Created,
	}
}
