package overlay

import (
	"context"
	"errors"
	"net/netip"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/wakeup"
	"github.com/ovnd/ovnd/netstack"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/internal/subsystem"
)

// GuestName is the node name of a guest's own endpoints in the directory.
const GuestName = "guest"

// loopback is a guest's VTEP address, which only marks its own endpoints.
var loopback = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// A Guest has the networks of a guest's sandboxes: a switch without underlay, on which each network has an
// uplink to the manager. The guest balances VIPs itself, so connections do not depend on one manager.
type Guest struct {
	membership *Membership
	leases     *guestLeases
	mirror     *subsystem.Subsystem
}

// StartGuest starts the switch of a guest. From then on the overlay gets its addresses from client.
// lost is called for each address of a sandbox that the swarm has taken back.
func (o *Overlay) StartGuest(ctx context.Context, client *guest.Client, lost func(attachmentID, reason string)) (*Guest, error) {
	// PeerPort only tells the gateway bridge which port sandboxes must not send to.
	sw, err := dataplane.New(dataplane.Config{NoUnderlay: true, PeerPort: config.DefaultDataPathPort, Workers: o.cfg.Workers, Log: o.log})
	if err != nil {
		return nil, err
	}
	drops := new(drops.Counters)
	bridge, err := o.openBridge(sw, loopback, drops, true)
	if err != nil {
		sw.Close()
		return nil, err
	}
	leases := newGuestLeases(o, client, sw)
	m := &Membership{networks: newNetworks(o, leases, sw, loopback, drops, noPeers), overlay: o, bridge: bridge}
	bridge.machine.connect(m)
	m.publish = o.cfg.PublishAddrs
	if len(m.publish) == 0 { // a laptop's Wi-Fi is no place for ports
		m.publish = loopbacks
	}
	g := &Guest{membership: m, leases: leases}
	leases.lost = func(attachmentID string, reason error) {
		if !g.renewBalancer(attachmentID) {
			lost(attachmentID, reason.Error())
		}
	}
	o.addrs = leases
	m.startSwitch(ctx, func(ctx context.Context) error {
		leases.setPoller(sw)
		defer leases.setPoller(nil)
		return sw.Run(ctx)
	})
	g.mirror = subsystem.Start(ctx, "the manager's directory", leases.follow)
	m.ended = subsystem.AnyEnded(m.dataPath, m.directory, m.gateway, g.mirror)
	return g, nil
}

// machineAddr returns an IPv4 address that the machine has now, or else loopback.
func machineAddr() netip.Addr {
	if addrs := netmon.Addrs(); len(addrs) > 0 && addrs[0].Is4() {
		return addrs[0]
	}
	return loopback
}

// renewBalancer leases a new address for the load balancer that has lost this attachment. It reports
// false if none had it.
func (g *Guest) renewBalancer(attachmentID string) bool {
	networkID := g.membership.LoseLease(attachmentID)
	if networkID == "" {
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), detachTimeout)
	defer cancel()
	if err := g.membership.LeaseBalancer(ctx, networkID, ""); err != nil {
		g.membership.log.Info("cannot start the load balancer of a network: trying again when its next sandbox starts", "network", networkID, "error", err)
	}
	return true
}

// ChangeClient makes new sandboxes get their addresses from current, if they have got them from former so far. It
// reports false, and changes nothing, while a sandbox or a load balancer has an address of former.
func (g *Guest) ChangeClient(former, current *guest.Client) bool {
	l := g.leases
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.client.Load() != former {
		return true
	}
	if len(l.used) > 0 {
		return false
	}
	former.SetPoller(nil)
	current.SetPoller(l.poller)
	l.client.Store(current)
	wakeup.Signal(l.changed)
	return true
}

// Membership returns the networks for sandboxes.
func (g *Guest) Membership() *Membership { return g.membership }

// Stop stops the switch and returns the errors of its subsystems. Closing the client releases the
// addresses.
func (g *Guest) Stop() error {
	m := g.membership
	m.close()
	return errors.Join(
		g.mirror.Stop(dataplaneTimeout),
		m.directory.Stop(dataplaneTimeout),
		m.gateway.Stop(dataplaneTimeout),
		m.dataPath.Stop(dataplaneTimeout),
	)
}

// AddStatus adds the networks, ports and packets of sandboxes to a guest's status.
func (g *Guest) AddStatus(st *types.Status) {
	m := g.membership
	st.Networks = []types.NetworkState{}
	m.addNetworks(st, m.addSwitch(st))
	for i := range st.Networks {
		st.Networks[i].VNI = 0 // see guestNetwork
	}
	h := health{Membership: m, found: st.Warnings}
	h.checkOverlaps()
	st.Warnings = h.found
}

// AddCounters is like [Membership.AddCounters].
func (g *Guest) AddCounters(c *types.Counters, tasks func(dataplane.Stats) []types.TaskCounters) {
	m := g.membership
	m.addSwitchCounters(c, tasks, nil)
	for _, snap := range m.store.Networks() {
		if m.BalancerOf(snap.ID) == nil {
			c.Services = append(c.Services, idleServices(snap)...)
		}
	}
	sortServices(c.Services)
}

// idleServices describes the services of a network on which the guest has no sandbox.
func idleServices(snap *directory.Snapshot) (list []types.ServiceCounters) {
	for s := range snap.Services.Values() {
		stats := netstack.ServiceStats{ID: s.ID, Name: s.Name, VIP: s.VIP}
		for _, ep := range s.Backends {
			stats.Backends = append(stats.Backends, netstack.BackendStats{Name: ep.Name, Addr: ep.Addr})
		}
		list = append(list, serviceCounters(snap, stats, nil))
	}
	return list
}
