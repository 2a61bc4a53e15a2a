package overlay

import (
	"context"
	"crypto/tls"
	"errors"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/discovery"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/policy/access"
	"github.com/ovnd/ovnd/node/internal/subsystem"
)

// How long each subsystem may take to stop. Afterwards the node continues
// without it.
const (
	discoveryTimeout = 11 * time.Second // it takes ten at most
	dataplaneTimeout = 5 * time.Second
)

// StopTimeout is how long a membership may take to stop.
const StopTimeout = discoveryTimeout + dataplaneTimeout

// A Membership is the node's membership of one swarm: data plane, gossip and networks. It
// ends when the node leaves the swarm; joining another swarm starts a new one.
//
// A [Guest] has a Membership too, for its sandboxes. That one has no peering, so the methods that
// concern other nodes are not for it.
type Membership struct {
	*networks
	peering
	overlay *Overlay
	bridge  *bridge
	ownAddr netip.Addr // of the machine; zero on a guest, whose address changes

	dataPath, directory, gateway *subsystem.Subsystem

	woken    chan struct{} // see startSwitch
	wakeOnce sync.Once

	ended chan struct{} // closed when an essential subsystem has ended
}

// peering has the parts of a membership that talk to other nodes: gossip, sealing and NAT traversal.
type peering struct {
	host       Host
	addrs      [2]netip.Addr // advertised, and of the data path
	disc       *discovery.Discovery
	sealing    *sealing
	traverse   *traversal
	feed       *access.Feed
	subscriber *access.Subscriber
	services   *[]cluster.ServiceNames // last published; nil: none yet

	restart chan string                // see Restart
	address atomic.Pointer[netip.Addr] // of the machine towards the managers, as last seen

	relay, paths, sessions, gossip, network, policy *subsystem.Subsystem
}

// StartMembership binds data path and gossip to the node's addresses in its swarm. With
// keepBridge the gateway bridge keeps its subnet, because running tasks use it.
func (o *Overlay) StartMembership(ctx context.Context, host Host, keepBridge bool) (*Membership, error) {
	_, advertise, dataPath := o.Swarm.Addrs()
	sealing, err := o.newSealing()
	if err != nil {
		return nil, err
	}
	at := o.chooseAddrs(ctx, advertise.Addr(), dataPath)
	var disc *discovery.Discovery
	traverse, sw, err := o.openDataPath(at, sealing, func() *discovery.Discovery { return disc })
	if err != nil {
		return nil, err
	}
	traverse.host = host
	disc, err = o.openDiscovery(at, traverse, sealing.roster)
	if err != nil {
		sw.Close()
		return nil, err
	}
	drops := new(drops.Counters)
	bridge, err := o.openBridge(sw, at.vtep, drops, keepBridge)
	if err != nil {
		sw.Close()
		return nil, err
	}
	sealing.connect(sw, disc, o.Swarm.Credentials)
	peers := peerWatcher{changed: func() { sealing.updatePeers(); traverse.update() }, restarted: host.PeerRestarted}
	m := &Membership{
		overlay: o, host: host, bridge: bridge, ownAddr: dataPath,
		addrs: [2]netip.Addr{advertise.Addr(), dataPath}, disc: disc, sealing: sealing, traverse: traverse,
		restart:  make(chan string, 1),
		networks: newNetworks(o, disc, sw, at.vtep, drops, peers),
	}
	bridge.machine.connect(m)
	m.publish, m.publishAll = o.publishAddrs()
	m.meshOnLoopback = o.keepsMeshOnLoopback(at.vtep)
	m.noIngress = o.cfg.Test.Isolated
	m.address.Store(&m.addrs[0])
	m.connectRules()
	m.setManagers()
	m.start(ctx)
	m.restoreBalancers()
	return m, nil
}

// memberAddrs are the addresses of a membership.
type memberAddrs struct {
	gossip, vtep netip.Addr     // that other nodes use
	gossipBind   netip.Addr     // zero: gossip has no sockets
	underlay     netip.AddrPort // of the data socket
}

// chooseAddrs returns the addresses of a new membership. It may ask the managers; see reachability.go.
func (o *Overlay) chooseAddrs(ctx context.Context, advertise, dataPath netip.Addr) memberAddrs {
	if o.roams(ctx, advertise) {
		o.log.Info("other nodes do not reach this one at its address: they use relays, and direct paths where hole punching works")
		addr := encap.NodeAddr(o.Swarm.NodeID())
		return memberAddrs{gossip: addr, vtep: addr, underlay: netip.AddrPortFrom(netip.IPv6Unspecified(), o.loadNATState().Port)}
	}
	underlay := netip.AddrPortFrom(cluster.BindAddr(dataPath), o.Swarm.DataPathPort())
	if underlay.Addr() != dataPath {
		o.log.Info("this machine does not have the node's address: a router has to forward its ports", "address", dataPath, "to", underlay)
	}
	return memberAddrs{gossip: advertise, vtep: dataPath, gossipBind: o.gossipBind(advertise), underlay: underlay}
}

// A groupGossip passes the switch's multicast groups to gossip, which is created after the switch.
type groupGossip func() *discovery.Discovery

func (g groupGossip) SetGroups(networkID string, groups []netip.Addr) {
	g().SetGroups(networkID, groups)
}

// openDataPath opens the switch with its paths and relay. A node that roams takes another port if
// that of its last run is in use.
func (o *Overlay) openDataPath(at memberAddrs, sealing *sealing, disc func() *discovery.Discovery) (*traversal, *dataplane.Switch, error) {
	traverse := o.newTraversal(at.gossip, at.underlay, sealing.roster.IsRemoved, disc)
	sw, err := dataplane.New(dataplane.Config{
		Underlay: at.underlay, PeerPort: o.Swarm.DataPathPort(), VTEP: at.vtep, SeparateVTEP: at.vtep != at.gossip,
		Sessions: sealing.engine, Seal: o.seal, Traversal: traverse, FlowFile: o.FlowFile, Log: o.log,
		Groups: groupGossip(disc), Workers: o.cfg.Workers,
	})
	roams := encap.IsNodeAddr(at.vtep)
	if err != nil && roams && at.underlay.Port() != 0 {
		at.underlay = netip.AddrPortFrom(at.underlay.Addr(), 0)
		return o.openDataPath(at, sealing, disc)
	}
	if err != nil {
		return nil, nil, err
	}
	traverse.data = sw.UnderlayAddr()
	if roams && at.underlay.Port() == 0 {
		_ = o.editNATState(func(s *natState) { s.Port = sw.UnderlayAddr().Port() }) // logged
	}
	traverse.Connect(sw, traverse.relay)
	sealing.disconnect = traverse.relay.Forget
	return traverse, sw, nil
}

// start starts the subsystems. Retire has to stop each that talks to other machines.
func (m *Membership) start(ctx context.Context) {
	m.startSwitch(ctx, m.sw.Run)
	m.wake()
	m.relay = subsystem.Start(ctx, "relay", m.traverse.relay.Run)
	m.paths = subsystem.Start(ctx, "NAT traversal", m.traverse.run)
	m.sessions = subsystem.Start(ctx, "sessions", m.sealing.engine.Run)
	m.gossip = subsystem.Start(ctx, "discovery", m.disc.Run)
	m.network = subsystem.Start(ctx, "managers and network", m.followManagers)
	m.policy = subsystem.Start(ctx, "rules", m.followRules)
	m.overlay.relay.Store(m.traverse.relay)
	m.ended = subsystem.AnyEnded(m.dataPath, m.sessions, m.gossip, m.directory, m.gateway)
}

// startSwitch starts the subsystems that forward within this machine. Those with threads and timers wait for
// the first call of wake, so that a guest without sandboxes takes no CPU time.
func (m *Membership) startSwitch(ctx context.Context, runSwitch func(context.Context) error) {
	m.woken = make(chan struct{})
	whenWoken := func(run func(context.Context) error) func(context.Context) error {
		return func(ctx context.Context) error {
			select {
			case <-m.woken:
			case <-ctx.Done(): // run then only cleans up
			}
			return run(ctx)
		}
	}
	m.dataPath = subsystem.Start(ctx, "data path", whenWoken(runSwitch))
	m.directory = subsystem.Start(ctx, "directory", m.follower())
	m.gateway = subsystem.Start(ctx, "gateway bridge", whenWoken(m.bridge.run))
}

func (m *Membership) wake() { m.wakeOnce.Do(func() { close(m.woken) }) }

// Ended returns a channel that is closed when an essential subsystem has ended.
func (m *Membership) Ended() <-chan struct{} { return m.ended }

// Stop stops the subsystems and returns their errors.
func (m *Membership) Stop() error {
	return m.stop(m.network, m.policy, m.directory, m.gateway, m.sessions, m.paths, m.relay, m.dataPath)
}

// Retire stops the parts of a membership that talk to other nodes. The switch and the gateway
// bridge go on serving the containers on this node's own networks, until Stop.
func (m *Membership) Retire() error { return m.stop(m.network, m.policy, m.sessions, m.paths, m.relay) }

// stop stops gossip and then the parts, so that the other nodes stop sending while the data plane still delivers.
func (m *Membership) stop(parts ...*subsystem.Subsystem) error {
	m.close() // first: the balancers' resets reach other nodes only while this one is in gossip
	err := m.gossip.Stop(discoveryTimeout)
	m.overlay.relay.Store(nil)
	defer m.forget()
	for _, part := range parts {
		err = errors.Join(err, part.Stop(dataplaneTimeout))
	}
	return err
}

// HasCurrentAddrs reports whether the membership uses the node's current addresses. `swarm
// init --force-new-cluster` changes them while the node runs.
func (m *Membership) HasCurrentAddrs() bool {
	_, advertise, dataPath := m.overlay.Swarm.Addrs()
	return !dataPath.IsValid() || m.addrs == [2]netip.Addr{advertise.Addr(), dataPath}
}

// Switch returns the data plane.
func (m *Membership) Switch() *dataplane.Switch { return m.sw }

// VTEP returns this node's VTEP address in gossip.
func (m *Membership) VTEP() netip.Addr { return m.vtep }

// TLSConfig returns the configuration for both ends of a connection to another node. Each
// end requires the other's certificate of the swarm.
func (m *Membership) TLSConfig() (*tls.Config, error) {
	c, err := m.overlay.Swarm.Credentials()
	if err != nil {
		return nil, err
	}
	return c.TLS(m.sealing.roster.IsRemoved), nil
}

// IsRemoved reports whether a manager has signed the removal of a node.
func (m *Membership) IsRemoved(nodeID string) bool { return m.sealing.roster.IsRemoved(nodeID) }

// Reached returns the addresses of the nodes in gossip. It leaves out removed nodes, if the swarm has an ingress network.
func (m *Membership) Reached() (addrs []netip.Addr) {
	_, ingress := m.IngressBalancer()
	for _, n := range m.disc.Status().Nodes {
		if ingress == nil || ingress.Peers[n.Addr] == n.Name {
			addrs = append(addrs, n.Addr)
		}
	}
	return addrs
}

// Decisions are the swarm's latest decisions about the networks. A pointer is new for each
// change, and nil if there is no decision yet.
type Decisions struct {
	Keys        []cluster.Key
	State       *cluster.NodeState
	Credentials *crypto.Credentials
	Removed     map[string]time.Time // IDs of removed nodes, with the end of their certificates
	Services    *[]cluster.ServiceNames
	EndedTasks  []string // IDs of tasks that the managers have ended on nodes that are down
}

// Apply applies the swarm's decisions, except the keys of gossip. Only one goroutine may
// call it.
func (m *Membership) Apply(d Decisions) {
	if len(d.Keys) > 0 {
		m.sealing.setKeys(d.Keys)
	}
	m.sealing.renewCredentials(d.Credentials)
	m.sealing.setRemoved(d.Removed)
	m.setManagers()
	if err := m.publishServices(d.Services); err != nil {
		m.log.Warn("other nodes may send queries for services without tasks to outside name servers", "error", err)
	}
	m.disc.PublishEndedTasks(d.EndedTasks)
	if d.State != nil {
		m.setLoadBalancers(d.State.LoadBalancers)
	}
}

func (o *Overlay) openDiscovery(at memberAddrs, link discovery.Link, sessions discovery.Sessions) (*discovery.Discovery, error) {
	if err := atomicfile.MkdirAll(o.gossipDir(), 0o700); err != nil {
		return nil, err
	}
	return discovery.New(discovery.Config{
		Hostname: o.cfg.Hostname, BindAddr: at.gossipBind, AdvertiseAddr: at.gossip, Port: o.gossipPort(),
		VTEP: at.vtep, Seal: o.seal, FlowLog: o.Flows != nil, Link: link, Detours: true,
		StateDir: o.gossipDir(), Store: o.Store, Log: o.log,
	}, sessions)
}

// gossipBind returns the address on which gossip listens: the address of --listen-addr
// if it is set, otherwise the advertised address, or the machine's own if a router forwards ports.
func (o *Overlay) gossipBind(advertise netip.Addr) netip.Addr {
	if listen := o.cfg.ListenAddr.Addr(); listen.IsValid() {
		return listen
	}
	return cluster.BindAddr(advertise)
}

// publishServices tells the other nodes which services the swarm has, if this node
// is a manager. list is a new pointer for each change.
func (m *Membership) publishServices(list *[]cluster.ServiceNames) error {
	if list == nil || list == m.services {
		return nil
	}
	m.services = list
	m.overlay.allServices.Store(list)
	if *list == nil {
		return m.disc.PublishServices(nil)
	}
	out := make([]discovery.ServiceNames, len(*list))
	for i, s := range *list {
		out[i] = discovery.ServiceNames(s)
	}
	return m.disc.PublishServices(out)
}

// SetGossipKeys gives gossip the swarm's keys.
func (m *Membership) SetGossipKeys(keys []cluster.Key) error {
	if len(keys) == 0 {
		return nil
	}
	list := make([]discovery.Key, len(keys))
	for i, k := range keys {
		list[i] = discovery.Key(k)
	}
	return m.disc.SetKeys(list)
}
