package overlay

import (
	"context"
	"crypto/tls"
	"errors"
	"net/netip"
	"os"
	"time"

	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/discovery"
	"github.com/ovnd/ovnd/netstack"
	"github.com/ovnd/ovnd/node/config"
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
type Membership struct {
	*networks
	overlay  *Overlay
	addrs    [2]netip.Addr // advertised, and of the data path
	sealing  *sealing
	bridge   *bridge
	traverse *traversal
	services *[]cluster.ServiceNames // last published; nil: none yet

	// The subsystems, in the order of their start.
	dataPath, relay, paths, sessions, gossip, directory, gateway *subsystem.Subsystem

	ended chan struct{} // closed when one of them has ended
}

// StartMembership binds data path and gossip to the node's addresses in its swarm. With
// keepBridge the gateway bridge keeps its subnet, because running tasks use it.
func (o *Overlay) StartMembership(ctx context.Context, keepBridge bool) (*Membership, error) {
	_, advertise, dataPath := o.Swarm.Addrs()
	underlay := netip.AddrPortFrom(cluster.BindAddr(dataPath), o.Swarm.DataPathPort())
	if underlay.Addr() != dataPath {
		o.log.Info("this machine does not have the node's address: a router has to forward TCP 2377 and 7946, UDP 7946 and the data path port",
			"address", dataPath, "to", underlay)
	}
	sealing, err := o.newSealing()
	if err != nil {
		return nil, err
	}
	gossip, vtep := o.gossipAddrs(ctx, advertise.Addr(), dataPath)
	var disc *discovery.Discovery
	traverse := o.newTraversal(gossip, underlay, sealing.isRemoved, func() *discovery.Discovery { return disc })
	sw, err := dataplane.New(dataplane.Config{Underlay: underlay, VTEP: dataPath, Sessions: sealing.engine, Traversal: traverse, FlowFile: o.FlowFile, Log: o.log})
	if err != nil {
		return nil, err
	}
	traverse.Connect(sw, traverse.relay)
	sealing.crosses = traverse.Crosses
	disc, err = o.openDiscovery(o.gossipBind(advertise.Addr()), gossip, vtep, traverse)
	if err != nil {
		sw.Close()
		return nil, err
	}
	drops := new(netstack.Drops)
	bridge, err := o.openBridge(sw, drops, keepBridge)
	if err != nil {
		sw.Close()
		return nil, err
	}
	sealing.connect(sw, disc, o.Swarm.Credentials)
	m := &Membership{
		overlay: o, addrs: [2]netip.Addr{advertise.Addr(), dataPath}, sealing: sealing, traverse: traverse, bridge: bridge,
		networks: newNetworks(o, disc, sw, vtep, drops, func() { sealing.updatePeers(); traverse.update() }),
	}
	m.start(ctx)
	m.restoreBalancers()
	return m, nil
}

// start starts the subsystems.
func (m *Membership) start(ctx context.Context) {
	m.dataPath = subsystem.Start(ctx, "data path", m.sw.Run)
	m.relay = subsystem.Start(ctx, "relay", m.traverse.relay.Run)
	m.paths = subsystem.Start(ctx, "NAT traversal", m.traverse.run)
	m.sessions = subsystem.Start(ctx, "sessions", m.sealing.engine.Run)
	m.gossip = subsystem.Start(ctx, "discovery", m.disc.Run)
	m.directory = subsystem.Start(ctx, "directory", m.follow)
	m.gateway = subsystem.Start(ctx, "gateway bridge", m.bridge.run)
	m.ended = subsystem.AnyEnded(m.dataPath, m.sessions, m.gossip, m.directory, m.gateway)
}

// Ended returns a channel that is closed when an essential subsystem has ended.
func (m *Membership) Ended() <-chan struct{} { return m.ended }

// Stop stops the subsystems and returns their errors. Gossip stops first, so that
// the other nodes stop sending while the data plane still delivers.
func (m *Membership) Stop() error {
	err := m.gossip.Stop(discoveryTimeout)
	m.close()
	defer m.forget()
	return errors.Join(
		err,
		m.directory.Stop(dataplaneTimeout),
		m.gateway.Stop(dataplaneTimeout),
		m.sessions.Stop(dataplaneTimeout),
		m.paths.Stop(dataplaneTimeout),
		m.relay.Stop(dataplaneTimeout),
		m.dataPath.Stop(dataplaneTimeout),
	)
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
	return c.TLS(m.sealing.isRemoved), nil
}

// Decisions are the swarm's latest decisions about the networks. A pointer is new for each
// change, and nil if there is no decision yet.
type Decisions struct {
	Keys        []cluster.Key
	State       *cluster.NodeState
	Credentials *crypto.Credentials
	Removed     map[string]time.Time // IDs of removed nodes, with the end of their certificates
	Services    *[]cluster.ServiceNames
}

// Apply applies the swarm's decisions, except the keys of gossip. Only one goroutine may
// call it.
func (m *Membership) Apply(d Decisions) {
	if len(d.Keys) > 0 {
		m.sealing.setKeys(d.Keys)
	}
	m.sealing.renewCredentials(d.Credentials)
	m.sealing.setRemoved(d.Removed)
	m.disc.Join(m.overlay.Swarm.Remotes())
	m.traverse.setManagers(m.overlay.Swarm.Remotes())
	if err := m.publishServices(d.Services); err != nil {
		m.log.Warn("other nodes may send queries for services without tasks to outside name servers", "error", err)
	}
	if d.State != nil {
		m.setLoadBalancers(d.State.LoadBalancers)
	}
}

func (o *Overlay) openDiscovery(bind, advertise, vtep netip.Addr, link discovery.Link) (*discovery.Discovery, error) {
	if err := os.MkdirAll(o.gossipDir(), 0o700); err != nil {
		return nil, err
	}
	return discovery.New(discovery.Config{
		Hostname: o.cfg.Hostname, BindAddr: bind, AdvertiseAddr: advertise, Port: config.DefaultGossipPort,
		VTEP: vtep, Link: link, StateDir: o.gossipDir(), Store: o.Store, Log: o.log,
	})
}

// gossipBind returns the address at which gossip listens: the address of --listen-addr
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
	if *list == nil {
		return m.disc.PublishServices(nil)
	}
	out := make([]discovery.ServiceNames, len(*list))
	for i, s := range *list {
		out[i] = discovery.ServiceNames(s)
	}
	return m.disc.PublishServices(out)
}

// SetGossipKeys gives gossip the swarm's keys, and waits until they are on disk.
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
