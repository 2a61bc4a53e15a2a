package dataplane

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/dataplane/vip"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/fault"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// A vipRunner does the work for flows to VIPs that is not part of a packet's path: it
// removes expired flows, and sends the SYN to the next backend after a refusal. It has
// its own goroutine, because a packet that it sends may be for a network stack whose
// locks the forwarding goroutine holds.
type vipRunner struct {
	forwarder
	tables  *vip.Tables
	changed chan struct{} // a network may have lost an endpoint
}

func newVIPRunner(s *Switch, shard int) *vipRunner {
	v := &vipRunner{forwarder: newForwarder(s, shard, s.ring()), tables: vip.NewTables(), changed: make(chan struct{}, 1)}
	v.tables.Hold(v.awaitsSession)
	v.tables.Excuse(v.hasFault)
	if s.cfg.FlowFile != "" {
		if err := v.tables.Persist(s.cfg.FlowFile, v.warnNotSaved); err != nil {
			v.warnNotSaved(err)
		}
	}
	return v
}

func (v *vipRunner) warnNotSaved(err error) {
	v.sw.log.Warn("connections to services will not outlive an upgrade of this node", "error", err)
}

// close closes the flow file. v may be nil.
func (v *vipRunner) close() {
	if v == nil {
		return
	}
	if err := v.tables.Close(); err != nil {
		v.sw.log.Info("cannot remove the file of flows to services", "error", err)
	}
}

// checkSoon tells the runner that a network has changed. It does not block.
func (v *vipRunner) checkSoon() { wakeup.Signal(v.changed) }

func (v *vipRunner) run(ctx context.Context) error {
	begin := time.Now()
	tick := wakeup.NewAlignedTicker(time.Second)
	defer tick.Stop()
	var next time.Time // constantly changing networks take at most a fifth of a CPU
	for {
		select {
		case <-ctx.Done():
			return nil
		case j := <-v.tables.Jobs():
			v.runJob(j)
			continue
		case <-v.changed:
			if time.Now().Before(next) {
				continue // until the next tick
			}
		case <-tick.C:
		}
		started := time.Now()
		v.epoch.enter()
		v.tables.Look(uint32(started.Sub(begin)/time.Second)+1, v)
		v.epoch.leave()
		next = time.Now().Add(4 * time.Since(started))
	}
}

// runJob does a job, and sends the packet that it returns.
func (v *vipRunner) runJob(j vip.Job) {
	v.epoch.enter()
	defer v.epoch.leave()
	frame, toClient := j.Run()
	port := j.Owner().(*Port)
	n := v.network(port)
	if frame == nil || n == nil {
		return
	}
	if toClient {
		v.Reset(port, frame)
		return
	}
	p := packet{net: n, port: port, src: port.cfg.MAC, frame: frame}
	_ = p.parse() // parsed before
	n.ledgers[v.shard].originated.add(1, len(p.ip.Packet))
	p.lookup()
	v.route(&p)
	v.flush()
}

// network returns the network of a port, nil if the port was closed.
func (f *forwarder) network(p *Port) *network {
	if e := f.sw.entryOf(p); e != nil {
		return e.net
	}
	return nil
}

// awaitsSession reports whether packets from a port to addr wait for a session, or may be lost
// because the path through NAT is changing.
func (v *vipRunner) awaitsSession(owner any, addr netip.Addr) bool {
	n := v.network(owner.(*Port))
	if n == nil {
		return false
	}
	r := n.fib.At(addr)
	to := r.via.node
	if to == nil {
		return r.awaitsKey
	}
	session := to.crypto.Sending()
	if session == nil {
		return true
	}
	path := to.path.Load()
	return path != nil && path.mode.Load() != modeNative && session.Silence() > pathDoubt && !n.hearsOtherBackend(addr)
}

// hearsOtherBackend reports whether the service of a silent backend has one whose node is not silent. The first one's node
// has then probably died, and clients should not wait for it.
func (n *network) hearsOtherBackend(addr netip.Addr) bool {
	ep := n.snap.Endpoints.At(addr)
	if ep == nil {
		return false
	}
	service := n.snap.Services.At(ep.ServiceID)
	return service != nil && slices.ContainsFunc(service.Backends, func(other *directory.Endpoint) bool {
		r := n.fib.At(other.Addr)
		if r.via.node == nil {
			return !r.awaitsKey
		}
		session := r.via.node.crypto.Sending()
		return session != nil && session.Silence() <= pathDoubt
	})
}

// hasFault reports whether a fault applies to a TCP connection of a port.
func (v *vipRunner) hasFault(owner any, client, backend netip.AddrPort) bool {
	n := v.network(owner.(*Port))
	return n != nil && len(n.faults.Between(encap.ProtocolTCP, client, backend)) > 0
}

// Has implements [vip.Owner].
func (v *vipRunner) Has(owner any, addr netip.Addr, endpointID string) (has, known bool) {
	n := v.network(owner.(*Port))
	if n == nil {
		return false, false
	}
	ep := n.snap.Endpoints.At(addr)
	return ep != nil && directory.StableID(ep.ID) == endpointID, true
}

// IsLost tells the tables whether an endpoint is missing only because its node is silent.
func (v *vipRunner) IsLost(owner any, addr netip.Addr, endpointID string) bool {
	n := v.network(owner.(*Port))
	return n != nil && n.snap.IsLost(addr, endpointID)
}

// keepsVIP reports whether addr, which has no route, is a former VIP at which the balancer still has connections.
func (n *network) keepsVIP(addr netip.Addr) bool {
	b := n.balancer()
	return b != nil && b.HasVIP(addr)
}

// Reset implements [vip.Owner].
func (v *vipRunner) Reset(owner any, frame []byte) {
	p := owner.(*Port)
	if v.network(p) == nil {
		return
	}
	size := len(frame) - pkt.MetaLen
	p.account.ledgers[v.shard].originated.add(1, size)
	p.writers[v.shard].write(frame, 1, size)
}

// A Balancer is the load balancer of a network: *netstack.Balancer, which documents the methods.
type Balancer interface {
	vip.Balancer
	fault.Balancer
	HasVIP(addr netip.Addr) bool
	Resume(service, backend netip.Addr) vip.Backend
}

// balancer returns the network's load balancer on this node, or nil.
func (n *network) balancer() Balancer {
	if n.from.balancer == nil {
		return nil
	}
	return n.from.balancer.stack.balancer
}

// Resume implements [vip.Owner].
func (v *vipRunner) Resume(owner any, service, backend netip.Addr) vip.Backend {
	n := v.network(owner.(*Port))
	if n == nil || n.balancer() == nil {
		return nil
	}
	return n.balancer().Resume(service, backend)
}

var _ vip.Owner = (*vipRunner)(nil)
