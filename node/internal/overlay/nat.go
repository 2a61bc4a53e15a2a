package overlay

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"

	"github.com/ovnd/ovnd/discovery"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/nattraversal"
	"github.com/ovnd/ovnd/internal/nattraversal/relay"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// AcceptRelay takes a connection of another node to this manager's swarm port.
func (o *Overlay) AcceptRelay(conn net.Conn) {
	if r := o.relay.Load(); r != nil {
		r.Accept(conn)
	} else {
		_ = conn.Close() // the other node tries again
	}
}

// A traversal connects a membership with the nodes that NAT separates from it.
type traversal struct {
	*nattraversal.Traversal
	relay      *relay.Relay
	store      *directory.Store
	self       netip.Addr
	gossipPort uint16
	data       netip.AddrPort
	log        *slog.Logger
	host       Host

	// Each has an element after a change: of the relay's connections, for followManagers and for
	// watchReachability, and of the machine's network.
	links, linkNews, networkNews chan struct{}

	mapping portMapping

	managersMu sync.Mutex // held while Membership.setManagers runs

	mu       sync.Mutex
	managers []netip.AddrPort
}

func (o *Overlay) newTraversal(gossip netip.Addr, data netip.AddrPort, removed func(nodeID string) bool, disc func() *discovery.Discovery) *traversal {
	t := &traversal{
		store: o.Store, self: gossip, data: data, log: o.log,
		links: make(chan struct{}, 1), linkNews: make(chan struct{}, 1), networkNews: make(chan struct{}, 1),
		gossipPort: o.gossipPort(),
		mapping:    portMapping{off: o.cfg.NoPortMapping, stateFile: filepath.Join(o.gossipDir(), "portmap.json"), networkNews: make(chan struct{}, 1)},
	}
	t.Traversal = nattraversal.New(nattraversal.Config{
		Self: gossip, Data: data, PeerPort: o.Swarm.DataPathPort(), NoRelay: o.cfg.NoRelay, Log: o.log,
		Gossip: func(from netip.Addr, packet []byte) { disc().ReceiveLink(from, packet) },
	})
	t.relay = relay.New(relay.Config{
		Addr: gossip, Credentials: o.Swarm.Credentials, Removed: removed, Receive: t.Receive,
		Serve: !encap.IsNodeAddr(gossip) && !o.cfg.NoRelay, Changed: func() { wakeup.Signal(t.links) }, Log: o.log,
	})
	t.SetLocalAddrs(netmon.Addrs())
	return t
}

// networkChanged checks all connections and paths, after the machine's network has changed.
func (t *traversal) networkChanged() {
	t.SetLocalAddrs(netmon.Addrs())
	t.NetworkChanged()
	t.relay.NetworkChanged()
	wakeup.Signal(t.networkNews)
	wakeup.Signal(t.mapping.networkNews)
}

// blockedPeers returns the nodes with real addresses whose data port does not answer.
func (t *traversal) blockedPeers() (list []netip.Addr) {
	for vtep, path := range t.Paths() {
		if path.UDPBlocked {
			list = append(list, vtep)
		}
	}
	slices.SortFunc(list, netip.Addr.Compare)
	return list
}

// Reconnect makes the node try its managers at once, by the entry and proxy that it has now.
func (m *Membership) Reconnect() {
	m.setManagers()
	m.traverse.relay.NetworkChanged()
	m.subscriber.Wake()
}

// run finds paths until ctx ends. Behind NAT it also asks the router for a port.
func (t *traversal) run(ctx context.Context) error {
	if !encap.IsNodeAddr(t.self) {
		return t.Run(ctx)
	}
	var mapping sync.WaitGroup
	defer mapping.Wait()
	mapping.Go(func() { t.mapPort(ctx) })
	return t.Run(ctx)
}

// setManagers sets the managers' addresses. They are the first choice for relays, since every
// node reaches them.
func (t *traversal) setManagers(managers relay.Managers) {
	ports := make([]netip.AddrPort, 0, len(managers.SwarmPorts))
	for _, at := range managers.SwarmPorts {
		ports = append(ports, netip.AddrPortFrom(at.Addr(), t.gossipPort))
	}
	t.relay.SetManagers(managers)
	t.mu.Lock()
	same := slices.Equal(ports, t.managers)
	t.managers = ports
	t.mu.Unlock()
	if !same {
		t.update()
	}
}

// update tells the relay which nodes can relay.
func (t *traversal) update() {
	t.mu.Lock()
	defer t.mu.Unlock()
	relays := slices.Clone(t.managers)
	for _, snap := range t.store.Networks() {
		for addr, name := range snap.Peers {
			if addr == t.self || directory.IsDocker(name) {
				continue
			}
			if !encap.IsNodeAddr(addr) {
				relays = append(relays, netip.AddrPortFrom(addr, t.gossipPort))
			}
		}
	}
	slices.SortFunc(relays[len(t.managers):], netip.AddrPort.Compare)
	t.relay.SetRelays(unique(relays, t.self))
}

// unique returns the addresses in order, without repetitions and without this node's own.
func unique(list []netip.AddrPort, self netip.Addr) (out []netip.AddrPort) {
	for _, a := range list {
		if a.Addr() != self && !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	return out
}

var _ discovery.Link = (*traversal)(nil)

// PathTo describes the path to the node of a VTEP, with its round trip in seconds. Both are empty if
// no NAT lies between. names are the known host names by address.
func (m *Membership) PathTo(vtep netip.Addr, names map[netip.Addr]string) (text string, roundTrip float64) {
	path, ok := m.traverse.Path(vtep)
	why := unreachable(m.store.Networks(), vtep)
	switch {
	case !ok:
		return "", 0
	case why != "":
		return "unreachable: " + why, 0
	case path.State == nattraversal.Idle:
		return "idle", 0
	case path.Direct.IsValid():
		text = "direct"
	case path.Relay.IsValid():
		text = "by " + cmp.Or(names[path.Relay], path.Relay.String())
	default:
		return "looking for a path", 0
	}
	return text, path.RTT.Seconds()
}

// unreachable returns why no path through NAT can lead to a VTEP, or "".
func unreachable(networks []*directory.Snapshot, vtep netip.Addr) string {
	for _, snap := range networks {
		name, on := snap.Peers[vtep]
		static := slices.ContainsFunc(snap.StaticVTEPs, func(v directory.StaticVTEP) bool { return v.VTEP == vtep })
		switch {
		case static:
			return "external device"
		case !on:
		case directory.IsDocker(name):
			return "Docker's node"
		}
	}
	return ""
}

// MayManage returns an error if a node cannot be a manager, because the others cannot reach it.
func (o *Overlay) MayManage(nodeID string) error {
	for _, snap := range o.Store.Networks() {
		if encap.IsNodeAddr(snap.Identities[nodeID].VTEP) {
			return fmt.Errorf("node %s is behind NAT or a firewall, where the other managers cannot reach it: let TCP 2377, TCP and UDP 7946 and UDP 4789 through to it, and behind NAT start it with \"ovnd up --advertise-addr ADDR\" and the router's address", nodeID)
		}
	}
	return nil
}
