package gateway

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// resetRounds is how often peers get their resets. A round uses their answers to the one before.
	resetRounds = 3
	// resetInterval is the pause after a round for an endpoint that all nodes know. All rounds end before
	// a sweep releases the address.
	resetInterval = 50 * time.Millisecond
	// lateResetInterval is the same for an endpoint that gossip has to announce again.
	lateResetInterval = 500 * time.Millisecond
	// parkingInterval is the time between two looks at parked instances.
	parkingInterval = 250 * time.Millisecond
)

// resetConnections ends the TCP connections of open endpoints at their peers, which would otherwise keep
// them for ever.
func resetConnections(ctx context.Context, endpoints []*endpoint, interval time.Duration) {
	for range resetRounds {
		sent := false
		for _, ep := range endpoints {
			sent = ep.sendResets() || sent
		}
		if !sent || !backoff.Sleep(ctx, interval) {
			break
		}
	}
	for _, ep := range endpoints {
		ep.conns.Forget(ep.addr.Addr())
	}
}

// sendResets reports whether the endpoint has a connection.
func (ep *endpoint) sendResets() bool {
	frames := ep.conns.Resets(ep.addr.Addr())
	ep.port.Inject(frames)
	return len(frames) > 0
}

// resetLeftovers ends the connections that a guest has not closed before it gives up an endpoint.
func (ep *endpoint) resetLeftovers() {
	ep.conns.ForgetClosing(ep.addr.Addr())
	ep.sendResets()
	ep.conns.Forget(ep.addr.Addr())
}

// resetEnded ends the guests' connections to the tasks that the managers have ended since an older snapshot. Guests
// choose a VIP's task themselves, so no load balancer knows these connections.
func (g *Gateway) resetEnded(snap, old *directory.Snapshot) {
	for task := range snap.Ended.Changes(&old.Ended, func(a, b string) bool { return a == b }) {
		if snap.Ended.At(task) == "" {
			continue
		}
		for _, s := range g.allSessions() {
			for addr, ep := range *s.ports.Load() {
				if ep.network.ID == snap.ID {
					for _, frame := range ep.conns.ResetsFrom(task, addr) {
						s.toGuest(frame, 1)
					}
				}
			}
		}
	}
}

// A parking keeps the closed endpoints of disconnected guests that have TCP connections. If a guest does not
// come back before its access or its address ends, the parking resets them. It holds their networks, and is safe for
// concurrent use.
type parking struct {
	g         *Gateway
	resetting sync.WaitGroup
	wake      chan struct{}

	mu      sync.Mutex
	byPlace map[place]parked
}

// A place is one address of a lease.
type place struct{ leaseID, networkID string }

func (ep *endpoint) place() place { return place{ep.leaseID, ep.network.ID} }

// A parked is an endpoint in the parking.
type parked struct {
	*endpoint
	// until is when the clients of an instance have waited long enough. It is zero for other endpoints.
	until time.Time
	// held keeps the endpoint in gossip, as draining. Load balancers reset their connections to one that is gone.
	held bool
}

func newParking(g *Gateway) *parking {
	return &parking{g: g, wake: make(chan struct{}, 1), byPlace: make(map[place]parked)}
}

// add keeps an endpoint that is about to be closed if it has connections, and reports whether it does.
func (p *parking) add(ep *endpoint, how parked) bool {
	if !ep.conns.HasOpen(ep.addr.Addr()) {
		return false
	}
	if _, err := p.g.cfg.Networks.Acquire(ep.network); err != nil {
		p.g.log.Debug("cannot keep a guest's network open to reset its connections", "endpoint", ep.record.Name, "error", err)
		return false
	}
	if how.endpoint = ep; how.held {
		ep.record.Disabled = true
		_ = p.g.cfg.Networks.AddEndpoint(ep.network.ID, ep.record) // gossip has taken this record before
	}
	defer p.changed() // the end may have come already
	p.mu.Lock()
	defer p.mu.Unlock()
	p.byPlace[ep.place()] = how
	return true
}

// take removes and returns the endpoint of a place, or nil. The caller must release its network.
func (p *parking) take(at place) *endpoint {
	p.unhold(at)
	p.mu.Lock()
	defer p.mu.Unlock()
	ep := p.byPlace[at].endpoint
	delete(p.byPlace, at)
	return ep
}

// unhold takes a parked endpoint out of gossip.
func (p *parking) unhold(at place) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if ep := p.byPlace[at]; ep.held {
		p.g.withdraw(ep.network.ID, &ep.record)
		ep.held = false
		p.byPlace[at] = ep
	}
}

// remove removes the endpoint of a place, if there is one, without a reset.
func (p *parking) remove(at place) {
	if ep := p.take(at); ep != nil {
		p.g.cfg.Networks.Release(ep.network.ID)
	}
}

func (p *parking) all() map[place]parked {
	p.mu.Lock()
	defer p.mu.Unlock()
	return maps.Clone(p.byPlace)
}

// connsOf returns the connections that a guest has left here, or a new table.
func (p *parking) connsOf(guestID string) *wire.Conntrack {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, ep := range p.byPlace {
		if ep.guestID == guestID {
			return ep.conns
		}
	}
	return new(wire.Conntrack)
}

// changed asks for a sweep.
func (p *parking) changed() { wakeup.Signal(p.wake) }

// run sweeps after each change, and while an instance is parked, until ctx ends.
func (p *parking) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.wake:
		}
		if all := p.all(); len(all) > 0 {
			p.sweep(ctx, all)
			backoff.Sleep(ctx, parkingInterval)
		}
	}
}

// sweep starts to reset the connections of the endpoints that cannot come back.
func (p *parking) sweep(ctx context.Context, all map[place]parked) {
	g := p.g
	isCurrent := sync.OnceValue(func() bool {
		ctx, cancel := context.WithTimeout(ctx, currentFor)
		defer cancel()
		return g.catchUp(ctx) == nil
	})
	for at, ep := range all {
		isInstance := !ep.until.IsZero()
		overdue := isInstance && time.Now().After(ep.until) && isCurrent()
		if ep.held && !isCurrent() { // this manager would not learn of a move, and keep the address from the next one
			p.unhold(at)
		}
		switch rec := g.registry.guest(ep.guestID); {
		case rec == nil, isInstance && g.isAtAnotherManager(rec): // without a record, this node is no longer a manager
			p.remove(at)
		case overdue && g.session(rec.ID) == nil, g.registry.endOf(rec, time.Now()) != "", g.registry.leaseByID(at.leaseID) == nil:
			if ep := p.take(at); ep != nil {
				p.resetting.Go(func() { p.reset(*ep) })
			}
		case isInstance:
			p.changed()
		}
	}
}

// reset opens an endpoint once more, without names: nodes accept sealed packets only from addresses that
// gossip has. The swarm may give the address out at any moment, so the endpoint gives way to any other.
func (p *parking) reset(ep endpoint) {
	g := p.g
	defer g.cfg.Networks.Release(ep.network.ID)
	if g.announcedAt(ep.network.ID, ep.addr.Addr()) != nil {
		return // the guest is at another manager, or somebody else has the address now
	}
	ctx, evict := context.WithCancel(g.ctx)
	defer evict()
	ep.record = directory.Endpoint{ID: directory.YieldingID(model.NewID()), Name: ep.record.Name, Addr: ep.record.Addr, MAC: ep.record.MAC}
	var err error
	ep.port, err = g.openPort(ep.network, &ep.record, dataplane.StackPortConfig{
		Deliver: func(frame []byte, _ int) { ep.conns.Received(frame) }, OnEvict: evict,
	})
	if err == nil {
		defer g.closePort(ep.network.ID, ep.port)
		defer g.withdraw(ep.network.ID, &ep.record)
		err = g.cfg.Networks.AddEndpoint(ep.network.ID, ep.record)
	}
	if err != nil {
		g.log.Info("cannot reset the connections of a guest that is gone", "endpoint", ep.record.Name, "error", err)
		return
	}
	resetConnections(ctx, []*endpoint{&ep}, lateResetInterval)
}

// close releases all networks. No session or sweep may run.
func (p *parking) close() {
	p.resetting.Wait()
	for at := range p.all() {
		p.remove(at)
	}
}
