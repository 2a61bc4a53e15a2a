package node

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"github.com/ovnd/ovnd/addrpool"
	"github.com/ovnd/ovnd/cluster"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/discovery"
	"github.com/ovnd/ovnd/netstack"
)

// How long each subsystem may take to stop. Afterwards the node continues
// without it.
const (
	sandboxTimeout   = 12 * time.Second // processes get ten seconds from SIGTERM to SIGKILL
	discoveryTimeout = 11 * time.Second // it takes ten at most
	dataplaneTimeout = 5 * time.Second
)

// A member is the node's membership of one swarm: data plane, gossip and networks. It
// ends when the node leaves the swarm; joining another swarm creates a new member.
type member struct {
	addrs    [2]netip.Addr // advertised, and of the data path
	sw       *dataplane.Switch
	disc     *discovery.Discovery
	sealing  *sealing
	networks *networks
	bridge   *bridge
	sharing  *imageSharing
	traverse *traversal
	drops    *netstack.Drops         // of all network stacks
	services *[]cluster.ServiceNames // last published; nil: none yet

	// The subsystems, in the order of their start.
	dataPath, sessions, gossip, directory, gateway, images, relay, paths *subsystem

	ended chan struct{} // closed when one of them has ended
}

// startMember binds data path and gossip to the node's addresses in its swarm.
func (n *Node) startMember(ctx context.Context) (*member, error) {
	_, advertise, dataPath := n.cluster.Addrs()
	underlay := netip.AddrPortFrom(cluster.BindAddr(dataPath), n.cluster.DataPathPort())
	if underlay.Addr() != dataPath {
		n.log.Info("this machine does not have the node's address: a router has to forward TCP 2377 and 7946, UDP 7946 and the data path port",
			"address", dataPath, "to", underlay)
	}
	sealing, err := n.newSealing()
	if err != nil {
		return nil, err
	}
	gossip, vtep := n.gossipAddrs(ctx, advertise.Addr(), dataPath)
	var disc *discovery.Discovery
	traverse := n.newTraversal(gossip, underlay, sealing.isRemoved, func() *discovery.Discovery { return disc })
	sw, err := dataplane.New(dataplane.Config{Underlay: underlay, VTEP: dataPath, Sessions: sealing.engine, Traversal: traverse, Log: n.log})
	if err != nil {
		return nil, err
	}
	traverse.Connect(sw, traverse.relay)
	sealing.crosses = traverse.Crosses
	disc, err = n.openDiscovery(n.gossipBind(advertise.Addr()), gossip, vtep, traverse)
	if err != nil {
		sw.Close()
		return nil, err
	}
	drops := new(netstack.Drops)
	bridge, err := n.openBridge(sw, drops)
	if err != nil {
		sw.Close()
		return nil, err
	}
	sealing.connect(sw, disc, n.cluster.Credentials)
	m := &member{
		addrs: [2]netip.Addr{advertise.Addr(), dataPath},
		sw:    sw, disc: disc, sealing: sealing, traverse: traverse, bridge: bridge, drops: drops,
		networks: newNetworks(n, disc, sw, vtep, drops, func() { sealing.meet(); traverse.update() }),
	}
	m.sharing = &imageSharing{
		log: n.log, images: n.images, networks: m.networks, credentials: n.cluster.Credentials, removed: sealing.isRemoved,
	}
	n.images.share(m.sharing)
	m.start(ctx)
	m.networks.restore()
	return m, nil
}

// start starts the subsystems.
func (m *member) start(ctx context.Context) {
	m.dataPath = startSubsystem(ctx, "data path", m.sw.Run)
	m.relay = startSubsystem(ctx, "relay", m.traverse.relay.Run)
	m.paths = startSubsystem(ctx, "NAT traversal", m.traverse.run)
	m.sessions = startSubsystem(ctx, "sessions", m.sealing.engine.Run)
	m.gossip = startSubsystem(ctx, "discovery", m.disc.Run)
	m.directory = startSubsystem(ctx, "directory", m.networks.follow)
	m.gateway = startSubsystem(ctx, "gateway bridge", m.bridge.run)
	m.images = startSubsystem(ctx, "images for other nodes", m.sharing.run)
	m.ended = anyEnded(m.dataPath, m.sessions, m.gossip, m.directory, m.gateway)
}

// stop stops the subsystems and returns their errors. Gossip stops first, so that
// the other nodes stop sending while the data plane still delivers.
func (m *member) stop() error {
	err := errors.Join(m.images.stop(dataplaneTimeout), m.gossip.stop(discoveryTimeout))
	m.networks.close()
	defer m.networks.forget()
	return errors.Join(
		err,
		m.directory.stop(dataplaneTimeout),
		m.gateway.stop(dataplaneTimeout),
		m.sessions.stop(dataplaneTimeout),
		m.paths.stop(dataplaneTimeout),
		m.relay.stop(dataplaneTimeout),
		m.dataPath.stop(dataplaneTimeout),
	)
}

// bridgeFile keeps the subnet of the gateway bridge.
func (n *Node) bridgeFile() string { return filepath.Join(n.stateDir, "bridge.json") }

// takenSubnets returns the subnets that a new local network must not overlap: those of
// the machine, of the gateway bridge and of the swarm's networks on this node.
func (n *Node) takenSubnets() []netip.Prefix {
	used, err := addrpool.MachineRoutes()
	if err != nil {
		n.log.Warn("a local network may get a subnet that this machine uses itself", "error", err)
	}
	var bridge netip.Prefix
	if loadJSON(n.bridgeFile(), &bridge) == nil && bridge.IsValid() {
		used = append(used, bridge)
	}
	for _, snap := range n.store.Networks() {
		for _, s := range snap.Subnets {
			used = append(used, s.Prefix)
		}
	}
	return used
}

func (n *Node) openBridge(sw *dataplane.Switch, drops *netstack.Drops) (*bridge, error) {
	used, err := addrpool.MachineRoutes()
	if err != nil {
		return nil, fmt.Errorf("gateway bridge: %w", err)
	}
	used = append(used, n.localNetworks.subnets()...)
	subnet, err := chooseBridge(n.bridgeFile(), used, n.sandboxes.files.useBridge(n.log))
	if err != nil {
		return nil, err
	}
	return newBridge(n.log, sw, n.store, subnet, n.cfg.HostLoopback, drops, &n.sandboxes.sockets)
}

// gossipDir is the folder for the keys and the last peers of the node's swarm.
func (n *Node) gossipDir() string { return filepath.Join(n.stateDir, "discovery") }

func (n *Node) openDiscovery(bind, advertise, vtep netip.Addr, link discovery.Link) (*discovery.Discovery, error) {
	if err := os.MkdirAll(n.gossipDir(), 0o700); err != nil {
		return nil, err
	}
	return discovery.New(discovery.Config{
		Hostname: n.cfg.Hostname, BindAddr: bind, AdvertiseAddr: advertise, Port: DefaultGossipPort,
		VTEP: vtep, Link: link, StateDir: n.gossipDir(), Store: n.store, Log: n.log,
	})
}

// gossipBind returns the address at which gossip listens: the address of --listen-addr
// if it is set, otherwise the advertised address, or the machine's own if a router forwards ports.
func (n *Node) gossipBind(advertise netip.Addr) netip.Addr {
	if listen := n.cfg.ListenAddr.Addr(); listen.IsValid() {
		return listen
	}
	return cluster.BindAddr(advertise)
}

// hasCurrentAddrs reports whether a member uses the node's current addresses. `swarm
// init --force-new-cluster` changes them while the node runs.
func (n *Node) hasCurrentAddrs(m *member) bool {
	_, advertise, dataPath := n.cluster.Addrs()
	return !dataPath.IsValid() || m.addrs == [2]netip.Addr{advertise.Addr(), dataPath}
}

// publishServices tells the other nodes which services the swarm has, if this node
// is a manager. list is a new pointer for each change.
func (m *member) publishServices(list *[]cluster.ServiceNames) error {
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

func gossipKeys(keys []cluster.Key) []discovery.Key {
	out := make([]discovery.Key, len(keys))
	for i, k := range keys {
		out[i] = discovery.Key(k)
	}
	return out
}
