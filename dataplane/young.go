package dataplane

import "time"

// awaitEndpoint keeps a packet to an unknown address while its network is young. Lookups wait for
// the names of such a network, and so end just before the switch has the endpoint. It reports
// whether the packet was kept.
func (f *forwarder) awaitEndpoint(p *packet) bool {
	if !p.net.snap.Young() || !p.net.early.enqueue(p, claimTimeout) {
		return false
	}
	f.sw.retryAfterChange(p.net)
	return true
}

// retryAfterChange tells the retrier that a packet waits for the next version of a network.
func (s *Switch) retryAfterChange(n *network) {
	s.retrier.schedule()
	if s.table.Load().networks[n.snap.ID] != n {
		s.retrier.retrySoon() // it has come meanwhile
	}
}

// retryEarly forwards the packets of a network whose destination has become known, and drops those
// whose destination will not.
func (r *retrier) retryEarly(n *network, now time.Time) {
	ready := func(f *sessionFrame) bool {
		p, ok := n.reread(f)
		if ok && n.floods(p.ip) {
			return !n.awaitsNodes() || now.After(f.until)
		}
		return !ok || p.known || !n.snap.Young() || now.After(f.until)
	}
	for _, f := range n.early.take(ready) {
		switch p, ok := n.reread(&f); {
		case ok && n.floods(p.ip):
			r.fanOut(&p, n.groups.receiversOf(p.ip.Dst()))
		case ok && p.known:
			p.delivery.Resume()
			r.dispatch(&p)
		default:
			n.ledgers[r.shard].drop(DropNoEndpoint, f.packets)
		}
		r.tunWriter.flush()
	}
}

// reread returns a waiting packet from a port with its current route. ok is false if the port is gone.
func (n *network) reread(f *sessionFrame) (p packet, ok bool) {
	p = packet{net: n, src: f.src, frame: f.frame, delivery: f.delivery}
	if p.parse() == nil { // parsed before
		p.port = n.fib.At(p.ip.Src()).port
		p.lookup()
	}
	return p, p.port != nil
}
