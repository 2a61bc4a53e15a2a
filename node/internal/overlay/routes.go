package overlay

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/host/subnets"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// routesTTL is how long the routes of the machine are cached.
const routesTTL = 5 * time.Second

func overlapsAny(p netip.Prefix, list []netip.Prefix) bool {
	return slices.ContainsFunc(list, p.Overlaps)
}

// NewSwarmPool returns the address pool of a new swarm if the user named none.
func (o *Overlay) NewSwarmPool(given []netip.Prefix) []netip.Prefix {
	if len(given) > 0 {
		return given
	}
	pool, hides := subnets.ChoosePool(o.machineRoutes())
	if hides {
		o.log.Warn("this machine has routes in all address pools: tasks on new networks will not reach the outside addresses that their subnet overlaps", "pool", pool)
	}
	if pool == subnets.DefaultPool {
		return nil
	}
	o.log.Info("new networks use another address pool, because this machine uses Docker's default pool itself", "pool", pool)
	return []netip.Prefix{pool}
}

// machineRoutes returns the routes that new subnets should avoid. A node starts also if it cannot read them.
func (o *Overlay) machineRoutes() []netip.Prefix {
	routes, err := netmon.MachineRoutes()
	if err != nil {
		o.log.Warn("cannot read this machine's routes: new subnets may overlap with them", "error", err)
	}
	return routes
}

// overlayAddrs knows which addresses belong only to overlay networks. It is safe for
// concurrent use.
type overlayAddrs struct {
	store *directory.Store
	local *LocalNetworks
	self  netip.Addr // this node's VTEP

	mu     sync.Mutex
	routes []netip.Prefix // of this machine
	read   time.Time
}

// contains reports whether a belongs to an overlay network and not also to a network of
// the machine. Traffic to such an address must not leave through the machine.
func (o *overlayAddrs) contains(a netip.Addr) bool {
	for _, snap := range o.store.Networks() {
		if snap.Contains(a) && !o.machineReaches(a, snap) {
			return true
		}
	}
	return false
}

// machineReaches reports whether the machine has a route to a other than a route to the
// overlay network itself, for example through a sidecar's device.
func (o *overlayAddrs) machineReaches(a netip.Addr, snap *directory.Snapshot) bool {
	routes := o.machineRoutes()
	return !hasDevice(snap, routes, o.self) && slices.ContainsFunc(routes, func(r netip.Prefix) bool { return r.Contains(a) })
}

// isBridgeGateway reports whether a is the gateway of one of the node's bridges. As under Docker, these lead to the
// machine from all networks, unless the machine has a route of its own to that address.
func (o *overlayAddrs) isBridgeGateway(a netip.Addr) bool {
	return o.local.isGateway(a) && !slices.ContainsFunc(o.machineRoutes(), func(r netip.Prefix) bool { return r.Contains(a) })
}

func (o *overlayAddrs) machineRoutes() []netip.Prefix {
	o.mu.Lock()
	defer o.mu.Unlock()
	if time.Since(o.read) > routesTTL {
		if routes, err := netmon.MachineRoutes(); err == nil {
			o.routes = routes
		}
		o.read = time.Now()
	}
	return o.routes
}

// hasDevice reports whether the machine has the address of a task of this node on a network. Its
// routes to that subnet then lead to the overlay network. Other endpoints may have one of the
// machine's addresses by chance.
func hasDevice(snap *directory.Snapshot, routes []netip.Prefix, self netip.Addr) bool {
	return slices.ContainsFunc(routes, func(r netip.Prefix) bool {
		ep, ok := snap.Lookup(r.Addr())
		return ok && r.IsSingleIP() && ep.Kind == directory.Task && ep.VTEP == self
	})
}

// overlap returns a subnet of a network and a route of the machine that it hides from the tasks of
// this node on that network. It reports false if there is no such route, or no such task.
func overlap(snap *directory.Snapshot, routes []netip.Prefix, self netip.Addr) (subnet, route netip.Prefix, ok bool) {
	for _, s := range snap.Subnets {
		i := slices.IndexFunc(routes, s.Prefix.Overlaps)
		if i < 0 || hasDevice(snap, routes, self) {
			continue
		}
		for _, ep := range snap.Endpoints.All() {
			if ep.Kind == directory.Task && ep.VTEP == self {
				return s.Prefix, routes[i], true
			}
		}
	}
	return subnet, route, false
}
