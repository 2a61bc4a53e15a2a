package dataplane

import (
	"context"
	"time"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// maxPendingICMP limits the ICMP errors that wait for the retrier.
const maxPendingICMP = 64

// A pendingICMP is an ICMP error, behind its metadata, for a stack port. It is
// counted as delivered.
type pendingICMP struct {
	to    *Port
	frame []byte
}

// A retrier handles waiting packets: for a session, for gossip (pending.go) or for an
// ARP answer (neighbour.go). It repeats ARP requests, sends or delivers packets that no
// longer have to wait, and drops those that waited too long. It also delivers the ICMP
// errors that a stack's own goroutine must not deliver (transmitter.deferICMP). It
// sleeps while no packets wait and no VTEP is watched (vtepwatch.go).
type retrier struct {
	forwarder
	wake     chan struct{} // packets are waiting
	changed  chan struct{} // some of them may no longer have to wait
	deferred chan pendingICMP
	ports    devicePorts
}

func newRetrier(s *Switch, shard int) *retrier {
	return &retrier{
		forwarder: newForwarder(s, shard, nil),
		wake:      make(chan struct{}, 1), changed: make(chan struct{}, 1),
		deferred: make(chan pendingICMP, maxPendingICMP),
	}
}

// schedule tells the retrier that packets wait. It does not block.
func (r *retrier) schedule() { wakeup.Signal(r.wake) }

// retrySoon tells the retrier that a session or a claim has changed, so that
// packets waiting for it may be sent or delivered. It does not block.
func (r *retrier) retrySoon() { wakeup.Signal(r.changed) }

func (r *retrier) run(ctx context.Context) error {
	var due <-chan time.Time // nil while no packets wait
	var watch watchTicker
	defer watch.follow(nil)
	defer r.ports.close()
	for {
		select {
		case <-ctx.Done():
			return nil
		case f := <-r.deferred:
			r.deliverICMP(f)
		case now := <-watch.ticks():
			r.ports.update(r.sw)
			r.checkVTEPs(now)
		case <-r.changed:
			if watch.follow(r.sw.table.Load()) {
				r.ports.update(r.sw)
			}
			if r.retryPending() && due == nil {
				due = time.After(arpInterval)
			}
		case <-r.wake:
			if due == nil {
				due = time.After(arpInterval)
			}
		case <-due:
			due = nil
			if r.retry() {
				due = time.After(arpInterval)
			}
		}
	}
}

// retry handles all waiting packets. It reports whether any still wait.
func (r *retrier) retry() (pending bool) {
	arp, sealed := r.retryARP(), r.retryPending()
	return arp || sealed
}

// deliverICMP delivers an ICMP error, unless the port was closed meanwhile.
func (r *retrier) deliverICMP(f pendingICMP) {
	r.epoch.enter()
	defer r.epoch.leave()
	if r.sw.entryOf(f.to) != nil {
		f.to.stack.deliver(f.frame, 1)
	}
}

// retryARP repeats ARP requests on all networks and drops packets that waited too long.
// It reports whether any packets still wait.
func (r *retrier) retryARP() (pending bool) {
	r.epoch.enter()
	defer r.epoch.leave()
	for _, n := range r.sw.table.Load().byVNI {
		ask, failed, more := n.neighbours.due(time.Now())
		for target, q := range ask {
			r.tx.solicit(n, q.src, q.mac, target)
		}
		if len(failed) > 0 {
			r.dropUnresolved(n, failed)
		}
		pending = pending || more
	}
	return pending
}

// dropUnresolved drops packets whose destination has not answered ARP, and tells their senders, as a kernel does.
func (r *retrier) dropUnresolved(n *network, frames []arpFrame) {
	n.noteUnresolved(time.Now())
	for _, f := range frames {
		n.ledgers[r.shard].drop(DropNoNeighbour, f.packets)
		if p, ok := n.reread(&sessionFrame{frame: f.frame}); ok {
			from := n.gateway(p.ip.Src(), p.ip.Dst())
			r.tx.sendICMP(n, p.port, encap.PutUnreachable(r.tx.icmp[pkt.MetaLen:], p.ip, encap.HostUnreachable, from))
		}
	}
}

// retryPending sends packets for which there is now a session, and delivers those whose
// source was announced. It reports whether any packets still wait.
func (r *retrier) retryPending() (pending bool) {
	r.epoch.enter()
	defer r.epoch.leave()
	t, now := r.sw.table.Load(), time.Now()
	for _, n := range t.networks {
		r.retryEarly(n, now)
		r.retryKeyless(n, now)
		for _, p := range n.sealedPeers {
			r.retrySession(t, p, now)
			pending = pending || !p.pending.empty()
		}
		r.retryUnclaimed(n, now)
		pending = pending || !n.unclaimed.empty() || !n.keyless.empty() || !n.early.empty()
	}
	r.flush()
	return pending
}

// retrySession sends the packets that wait for a session with a node, if there is one
// now.
func (r *retrier) retrySession(t *table, to *sealedPeer, now time.Time) {
	session := to.crypto.Sending()
	for _, f := range to.pending.take(func(f *sessionFrame) bool { return session != nil || now.After(f.until) }) {
		p := packet{
			net: t.networks[f.network], src: f.src, frame: f.frame,
			to: route{via: nextHop{node: to}, mac: f.dst},
		}
		err := p.parse()
		switch {
		case p.net == nil || p.net.sealedPeers[to.crypto] != to || err != nil: // parsed before: err is nil
			f.account.ledgers[r.shard].drop(DropNoNetwork, f.packets)
		case session == nil:
			p.net.ledgers[r.shard].drop(DropNoSession, f.packets)
		default:
			f.delivery.Resume()
			r.tx.addSealed(&p, session)
		}
	}
}

// retryUnclaimed delivers the packets of a network whose source was announced.
func (r *retrier) retryUnclaimed(n *network, now time.Time) {
	ready := func(f *sessionFrame) bool {
		_, known := n.fib.Get(sourceOf(f.frame))
		_, _, member := f.from.hop(n)
		return known && member || now.After(f.until)
	}
	for _, f := range n.unclaimed.take(ready) {
		r.deliverClaimed(n, &f)
	}
}

// deliverClaimed delivers a packet whose source was announced, or drops it.
func (r *retrier) deliverClaimed(n *network, f *sessionFrame) {
	ip, _ := encap.ParseIP(f.frame[pkt.MetaLen:]) // parsed before
	v := verdict{net: n, why: DropUnclaimed}
	from, why, member := f.from.hop(n)
	_, known := n.fib.Get(ip.Src())
	switch {
	case !member:
		v.why = why
	case known:
		var ok bool
		v.why, ok = n.mayComeFrom(ip.Src(), from)
		if ok {
			v.findPort(f.dst, f.src, ip, false)
		}
	}
	switch {
	case v.group:
		r.deliverToGroup(n, []pkt.Iovec{pkt.Piece(f.frame)}, 1, len(ip.Packet))
	case v.consumed:
		n.ledgers[r.shard].consumed.add(1, len(ip.Packet))
	case v.port == nil:
		n.ledgers[r.shard].drop(v.why, 1)
	case v.port.writers[r.shard].admits(1, pkt.Piece(f.frame)):
		v.port.writers[r.shard].write(f.frame, 1, len(ip.Packet))
	}
}
