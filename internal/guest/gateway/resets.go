package gateway

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/internal/guest/conntrack"
	"github.com/ovnd/ovnd/internal/util/backoff"
	"github.com/ovnd/ovnd/internal/util/randomid"
)

const (
	// resetRounds is how often peers get their resets. A round uses their answers to the one before.
	resetRounds = 3
	// resetInterval is the pause after a round for an endpoint that all nodes know. All rounds end before
	// a sweep releases the address.
	resetInterval = 50 * time.Millisecond
	// lateResetInterval is the same for an endpoint that gossip has to announce again.
	lateResetInterval = 500 * time.Millisecond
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

// A parking keeps the closed endpoints of disconnected guests that have TCP connections. If a guest does not
// come back before its access or its address ends, the parking resets them. It has at most one endpoint for
// each lease, and holds its network. It is safe for concurrent use.
type parking struct {
	g         *Gateway
	resetting sync.WaitGroup

	mu      sync.Mutex
	byLease map[string]*endpoint
}

func newParking(g *Gateway) *parking { return &parking{g: g, byLease: make(map[string]*endpoint)} }

// add keeps an endpoint that is about to be closed, if it has connections.
func (p *parking) add(ep *endpoint) {
	if !ep.conns.HasOpen(ep.addr.Addr()) {
		return
	}
	if _, err := p.g.cfg.Networks.Acquire(ep.network); err != nil {
		p.g.log.Debug("cannot keep a guest's connections for a reset", "endpoint", ep.record.Name, "error", err)
		return
	}
	defer p.changed() // the end may have come already
	p.mu.Lock()
	defer p.mu.Unlock()
	p.byLease[ep.leaseID] = ep
}

// take removes and returns the endpoint of a lease, or nil. The caller must release its network.
func (p *parking) take(leaseID string) *endpoint {
	p.mu.Lock()
	defer p.mu.Unlock()
	ep := p.byLease[leaseID]
	delete(p.byLease, leaseID)
	return ep
}

// remove removes the endpoint of a lease, if there is one, without a reset.
func (p *parking) remove(leaseID string) {
	if ep := p.take(leaseID); ep != nil {
		p.g.cfg.Networks.Release(ep.network.ID)
	}
}

func (p *parking) all() map[string]*endpoint {
	p.mu.Lock()
	defer p.mu.Unlock()
	return maps.Clone(p.byLease)
}

// connsOf returns the connections that a guest has left here, or a new table.
func (p *parking) connsOf(guestID string) *conntrack.Table {
	leases := p.g.registry.leasesOf(guestID)
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, l := range leases {
		if ep := p.byLease[l.ID]; ep != nil {
			return ep.conns
		}
	}
	return new(conntrack.Table)
}

// changed asks for a sweep, if there is an endpoint to look after.
func (p *parking) changed() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.byLease) > 0 {
		p.g.upkeep.wake()
	}
}

// sweep starts to reset the connections of the endpoints that cannot come back.
func (p *parking) sweep() {
	registry := p.g.registry
	for id, ep := range p.all() {
		switch rec := registry.guest(ep.guestID); {
		case rec == nil: // this node is no longer a manager
			p.remove(id)
		case registry.endOf(rec, time.Now()) == "" && registry.leaseByID(id) != nil:
		case p.take(id) != nil:
			p.resetting.Go(func() { p.reset(*ep) })
		}
	}
}

// reset opens an endpoint once more, without names: nodes accept sealed packets only from addresses that
// gossip has.
func (p *parking) reset(ep endpoint) {
	g := p.g
	defer g.cfg.Networks.Release(ep.network.ID)
	ep.record.ID, ep.record.TaskAliases = randomid.New(), nil
	var err error
	ep.port, err = g.openPort(ep.network, &ep.record, dataplane.StackPortConfig{Deliver: func(frame []byte, _ int) { ep.conns.Received(frame) }})
	if err == nil {
		defer g.closePort(ep.network.ID, ep.port)
		defer g.withdraw(ep.network.ID, &ep.record)
		err = g.cfg.Networks.AddEndpoint(ep.network.ID, ep.record)
	}
	if err != nil {
		g.log.Info("cannot reset the connections of a guest that is gone", "endpoint", ep.record.Name, "error", err)
		return
	}
	resetConnections(g.ctx, []*endpoint{&ep}, lateResetInterval)
}

// close releases all networks. No session or sweep may run.
func (p *parking) close() {
	p.resetting.Wait()
	for id := range p.all() {
		p.remove(id)
	}
}
