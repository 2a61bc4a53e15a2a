package nattraversal

import (
	"context"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/dataplane"
)

// Run finds and keeps paths until ctx ends. It sleeps while all paths rest.
func (t *Traversal) Run(ctx context.Context) error {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-t.signal:
			t.handleRequests(time.Now())
		case e := <-t.events:
			if p := t.peerTable()[e.vtep]; p != nil {
				t.handle(p, e, time.Now())
			}
		case <-t.relays.timer.C:
			t.checkRelays(time.Now())
		case <-timer.C:
		}
		if next := t.checkDue(time.Now()); next.IsZero() {
			timer.Stop()
		} else {
			timer.Reset(time.Until(next))
		}
	}
}

// checkDue checks the peers that are due. It returns when the next one is; zero: never.
func (t *Traversal) checkDue(now time.Time) (next time.Time) {
	// A pong that waits in the queue must not count as lost.
	for range len(t.events) {
		e := <-t.events
		if p := t.peerTable()[e.vtep]; p != nil {
			t.handle(p, e, now)
		}
	}
	for _, p := range t.list {
		if !p.due.IsZero() && !now.Before(p.due) {
			t.check(p, now)
		}
	}
	for _, p := range t.list { // a check may have woken another peer
		sooner := next.IsZero() || p.due.Before(next)
		if !p.due.IsZero() && sooner {
			next = p.due
		}
	}
	return next
}

func (t *Traversal) handleRequests(now time.Time) {
	t.mu.Lock()
	r := t.requests
	t.requests = requests{}
	t.mu.Unlock()
	for vtep := range r.wake {
		r.peers = r.peers || t.peerTable()[vtep] == nil // a packet can precede PathsChanged
	}
	if r.peers {
		t.updatePeers(now)
	}
	if r.network {
		t.networkChanged(now)
	}
	if r.candidates {
		t.candidatesChanged(now)
	}
	for vtep := range r.wake {
		if p := t.peerTable()[vtep]; p != nil {
			t.wake(p, activeTime, now)
		}
	}
}

// updatePeers adds and removes peers to match the switch's paths.
func (t *Traversal) updatePeers(now time.Time) {
	old, paths := t.peerTable(), t.sw.Paths()
	peers := make(map[netip.Addr]*peer, len(paths))
	t.list = make([]*peer, 0, len(paths))
	for _, info := range paths {
		p := old[info.VTEP]
		if p == nil || p.info.Serial != info.Serial {
			p = t.newPeer(info.VTEP)
		}
		if r := p.inUse(); r != nil && info != p.info {
			r.mtu.raiseAt = now // a new network may need more
		}
		p.info = info
		peers[info.VTEP], t.list = p, append(t.list, p)
	}
	t.peers.Store(&peers)
	for vtep := range old {
		if peers[vtep] == nil {
			t.sw.SetDirect(vtep, netip.AddrPort{})
		}
	}
	t.chooseAnchors(now)
	t.greet()
}

func (t *Traversal) newPeer(vtep netip.Addr) *peer {
	p := &peer{vtep: vtep, crosses: t.Crosses(vtep)}
	if !p.crosses {
		p.native = new(nativeRoute)
		p.native.via = dataplane.Via{To: netip.AddrPortFrom(vtep, t.cfg.PeerPort), Native: true}
		p.native.vxlan.via = dataplane.Via{To: p.native.via.To, Native: true, VXLAN: true}
	}
	p.status.Store(&Path{Resting: true})
	return p
}

// networkChanged checks the paths that are in use or lead to anchors, and discards the measurements of other paths.
func (t *Traversal) networkChanged(now time.Time) {
	t.sites = nil
	for _, p := range t.list {
		for _, r := range [...]*route{p.inUse(), p.last} {
			if r != nil {
				r.lastPing, r.mtu.confirmAt, r.mtu.raiseAt = time.Time{}, now, now
			}
		}
		p.rechecks = 0
		if p.native != nil {
			t.sw.Rest(p.vtep) // the native route may have become public
		}
		if p.anchor {
			t.wake(p, checkTime, now)
		}
		if p.awake {
			p.search.restart(now)
			p.search.forced = true
			p.checkBy(now)
		} else {
			was := p.status.Load()
			p.status.Store(&Path{Resting: true, Detour: was.Detour, VXLANBlocked: was.VXLANBlocked})
		}
	}
}
