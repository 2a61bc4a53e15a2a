package overlay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/discovery"
	"github.com/ovnd/ovnd/discovery/directory"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/nat"
	"github.com/ovnd/ovnd/nat/portmap"
	"github.com/ovnd/ovnd/nat/relay"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/internal/jsonfile"
)

// observeTimeout limits the question to the managers whether NAT lies between, and recheckTimeout the
// same if the last run's answer is likely to hold.
const (
	observeTimeout = 3 * time.Second
	recheckTimeout = time.Second
)

// A natState is what the last run learned about the machine's network.
type natState struct {
	Local  netip.Addr `json:"local"`  // this machine's address towards the managers
	Behind bool       `json:"behind"` // NAT lies between
}

// gossipAddrs returns the addresses that other nodes use for gossip and VXLAN. Behind NAT both
// are made from the node's ID.
func (o *Overlay) gossipAddrs(ctx context.Context, advertise, dataPath netip.Addr) (gossip, vtep netip.Addr) {
	if o.Swarm.IsManager() || o.Swarm.ChoseAddr() || !o.behindNAT(ctx, advertise) {
		return advertise, dataPath
	}
	addr := encap.NodeAddr(o.Swarm.NodeID())
	o.log.Info("NAT lies between this node and the managers: others reach it by relays or directly, as their networks allow")
	return addr, addr
}

// behindNAT asks the managers whether this node's connections reach them from its own address. If
// none answers, the last run's result counts while the machine has the same address. A node with an
// IPv6 address in a swarm over IPv4 counts as behind NAT, too: others cannot send to its address.
func (o *Overlay) behindNAT(ctx context.Context, local netip.Addr) bool {
	file := filepath.Join(o.gossipDir(), "nat.json")
	var saved natState
	if err := jsonfile.Load(file, &saved); err != nil {
		o.log.Warn("cannot load whether this node is behind NAT", "error", err)
	}
	timeout := observeTimeout
	if saved.Local == local {
		timeout = recheckTimeout
	}
	cred, err := o.Swarm.Credentials()
	if err == nil {
		if behind, ok := observeAny(ctx, timeout, gossipPorts(o.Swarm.Remotes()), cred, local); ok {
			err := os.MkdirAll(o.gossipDir(), 0o700)
			if err = errors.Join(err, jsonfile.Save(file, natState{Local: local, Behind: behind})); err != nil {
				o.log.Warn("cannot save whether this node is behind NAT", "error", err)
			}
			return behind
		}
	}
	return saved.Behind && saved.Local == local
}

// observeAny asks several managers whether NAT lies between them and this node, which advertises an
// address. It returns the first answer.
func observeAny(ctx context.Context, timeout time.Duration, managers []netip.AddrPort, cred crypto.Credentials, advertise netip.Addr) (behind, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	answers := make(chan bool, len(managers))
	var asking sync.WaitGroup
	for _, m := range managers {
		asking.Go(func() {
			if seen, local, err := relay.Observe(ctx, m, cred); err == nil {
				answers <- seen.Addr() != local.Addr() || seen.Addr().Is4() != advertise.Is4()
			}
		})
	}
	go func() {
		asking.Wait()
		close(answers)
	}()
	behind, ok = <-answers
	return behind, ok
}

// gossipPorts returns the gossip ports of managers, given by host and port.
func gossipPorts(managers []string) (list []netip.AddrPort) {
	for _, m := range managers {
		if ap, err := netip.ParseAddrPort(m); err == nil {
			list = append(list, netip.AddrPortFrom(ap.Addr().Unmap(), config.DefaultGossipPort))
		}
	}
	return list
}

// A traversal connects a membership with the nodes that NAT separates from it.
type traversal struct {
	*nat.Traversal
	relay *relay.Relay
	store *directory.Store
	self  netip.Addr
	data  netip.AddrPort
	log   *slog.Logger

	mu       sync.Mutex
	managers []netip.AddrPort
}

func (o *Overlay) newTraversal(gossip netip.Addr, data netip.AddrPort, removed func(nodeID string) bool, disc func() *discovery.Discovery) *traversal {
	t := &traversal{store: o.Store, self: gossip, data: data, log: o.log}
	t.Traversal = nat.New(nat.Config{
		Self: gossip, Data: data, NoRelay: o.cfg.NoRelay, Log: o.log,
		Gossip: func(from netip.Addr, packet []byte) { disc().ReceiveLink(from, packet) },
	})
	t.relay = relay.New(relay.Config{
		Addr: gossip, Credentials: o.Swarm.Credentials, Removed: removed, Receive: t.Receive,
		Serve: !encap.IsNodeAddr(gossip) && !o.cfg.NoRelay, Log: o.log,
	})
	return t
}

// run finds paths until ctx ends. Behind NAT it also asks the router for a port.
func (t *traversal) run(ctx context.Context) error {
	if !encap.IsNodeAddr(t.self) {
		return t.Run(ctx)
	}
	var mapping sync.WaitGroup
	defer mapping.Wait()
	mapping.Go(func() {
		err := portmap.Run(ctx, portmap.Config{Internal: t.data, Log: t.log, Changed: func(m portmap.Mapping, ok bool) {
			if !ok {
				m = portmap.Mapping{}
			}
			t.SetMapped(m.External)
		}})
		if err != nil {
			t.log.Info("no port of the router leads to this node", "error", err)
		}
	})
	return t.Run(ctx)
}

// setManagers sets the managers' addresses. They are the first choice for relays, since every
// node reaches them.
func (t *traversal) setManagers(managers []string) {
	t.mu.Lock()
	t.managers = gossipPorts(managers)
	t.mu.Unlock()
	t.update()
}

// update tells the traversal which nodes there are, and which of them can relay.
func (t *traversal) update() {
	t.mu.Lock()
	defer t.mu.Unlock()
	var peers []netip.Addr
	relays := slices.Clone(t.managers)
	for _, snap := range t.store.Networks() {
		for addr, name := range snap.Peers {
			if addr == t.self || directory.IsDocker(name) {
				continue
			}
			peers = append(peers, addr)
			if !encap.IsNodeAddr(addr) {
				relays = append(relays, netip.AddrPortFrom(addr, config.DefaultGossipPort))
			}
		}
	}
	slices.SortFunc(peers, netip.Addr.Compare)
	t.SetPeers(slices.Compact(peers))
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
		known := func(i directory.Identity) bool { return i.VTEP == vtep }
		switch {
		case static:
			return "external device"
		case !on:
		case directory.IsDocker(name):
			return "Docker's node"
		case !snap.Encrypted && !slices.ContainsFunc(slices.Collect(maps.Values(snap.Identities)), known):
			return "older version" // newer ones announce their identity on plain networks too
		}
	}
	return ""
}

// MayManage returns an error if a node cannot be a manager, because the others cannot reach it.
func (o *Overlay) MayManage(nodeID string) error {
	for _, snap := range o.Store.Networks() {
		if encap.IsNodeAddr(snap.Identities[nodeID].VTEP) {
			return fmt.Errorf("node %s is behind NAT, where the other managers cannot reach it: forward TCP 2377, TCP and UDP 7946 and UDP 4789 of its router to it, and start it with --advertise-addr and the router's address", nodeID)
		}
	}
	return nil
}
