package overlay

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/nattraversal/relay"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// managersInterval is the time between two looks at SwarmKit's list of managers, whose changes it does
// not report.
const managersInterval = 15 * time.Second

// followManagers keeps relay, paths and gossip informed of the managers and of the machine's network,
// until ctx ends.
func (m *Membership) followManagers(ctx context.Context) error {
	network := netmon.Now() // before the first looks below: a machine that boots gets its addresses just now
	m.traverse.SetLocalAddrs(netmon.Addrs())
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() {
		if err := netmon.Watch(ctx, network, func() { m.traverse.networkChanged(); m.subscriber.Wake() }); err != nil {
			m.log.Warn("cannot watch this machine's network: the node will notice changes late", "error", err)
		}
	})
	watching.Go(func() { m.watchReachability(ctx) })
	for {
		changed := m.overlay.Swarm.Changed()
		m.setManagers()
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-m.traverse.links:
			wakeup.Signal(m.traverse.linkNews)
			m.subscriber.Wake()
		case <-time.After(managersInterval):
		}
	}
}

// setManagers passes on the managers that SwarmKit knows, and what the relay's connections say about
// them: only there the node learns which manager its entry leads to.
func (m *Membership) setManagers() {
	t, control := m.traverse, m.overlay.Swarm
	t.managersMu.Lock()
	defer t.managersMu.Unlock()
	managers := relay.Managers{Self: !control.HasWorkerRole()}
	if !managers.Self {
		managers.Entry = control.Entry()
	}
	links := t.relay.Links()
	behindEntry := netip.Addr{}
	hints := make(map[netip.Addr][]netip.Addr)
	var gossip []string
	for _, l := range slices.DeleteFunc(links, func(l relay.Link) bool { return !l.Manager || !l.Connected }) {
		gossip = append(gossip, l.Server.String())
		if l.Target == managers.Entry {
			behindEntry = l.Server
		}
		if l.Remote.IsValid() {
			hints[l.Server] = append(hints[l.Server], l.Remote.Addr())
		}
	}
	for _, remote := range m.overlay.Swarm.Remotes() {
		at, err := netip.ParseAddrPort(remote)
		if err == nil {
			managers.SwarmPorts = append(managers.SwarmPorts, netip.AddrPortFrom(at.Addr().Unmap(), at.Port()))
		}
		// Gossip via a link needs a manager's own address: not a name, nor the entry's address.
		notEntry := remote != managers.Entry || !behindEntry.IsValid()
		ownAddr := err == nil && notEntry
		if !m.Roams() || ownAddr {
			gossip = append(gossip, remote)
		}
	}
	control.EntryLeadsTo(behindEntry)
	t.SetHints(hints)
	t.setManagers(managers)
	m.disc.Join(gossip)
}
