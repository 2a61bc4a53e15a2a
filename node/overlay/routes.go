package overlay

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/addrpool"
	"github.com/ovnd/ovnd/discovery/directory"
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
	used, err := addrpool.MachineRoutes()
	if err != nil {
		o.log.Warn("cannot read this machine's routes: subnets of new networks may overlap with them", "error", err)
		return nil
	}
	pool, ok := addrpool.Choose(used)
	switch {
	case !ok:
		o.log.Warn("the machine uses all address pools itself: subnets of new networks overlap with its routes: choose a pool with --default-addr-pool")
		return nil
	case pool == addrpool.Default:
		return nil
	}
	o.log.Info("new networks use another address pool, because this machine uses Docker's default pool itself", "pool", pool)
	return []netip.Prefix{pool}
}

// overlayAddrs knows which addresses belong only to overlay networks. It is safe for
// concurrent use.
type overlayAddrs struct {
	store *directory.Store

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
	o.mu.Lock()
	if time.Since(o.read) > routesTTL {
		if routes, err := addrpool.MachineRoutes(); err == nil {
			o.routes = routes
		}
		o.read = time.Now()
	}
	routes := o.routes
	o.mu.Unlock()
	reached := false
	for _, r := range routes {
		if r.IsSingleIP() {
			if _, device := snap.Lookup(r.Addr()); device {
				return false
			}
		}
		reached = reached || r.Contains(a)
	}
	return reached
}
