package nattraversal

import (
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/nattraversal/relay"
)

// Gossip goes via the relays, and does not start a search for a direct path. But two nodes of one LAN have to keep working
// while the LAN has no internet, and gossip declares a silent node dead after a few seconds. So a node that knows a direct
// route to a node behind NAT watches whether the relays answer.
const (
	// relaySilence is how long nothing may come via the relays after gossip was sent, before
	// echo requests test them. They count as down after answerTime more.
	relaySilence = 800 * time.Millisecond
	maxEchoes    = 3
)

// A relayWatch notices that the relays are down.
type relayWatch struct {
	timer  *time.Timer
	armed  atomic.Bool // gossip was sent, and nothing has come since
	echoed atomic.Bool // echo requests were sent, and nothing has come since
	down   atomic.Bool
	needed atomic.Bool // a direct route to a node behind NAT may be known
}

// sent records that gossip was sent via a relay.
func (w *relayWatch) sent() {
	if w.needed.Load() && w.armed.CompareAndSwap(false, true) {
		w.timer.Reset(relaySilence)
	}
}

// received records that something came via a relay.
func (w *relayWatch) received() {
	if w.armed.Load() {
		w.timer.Stop()
		w.echoed.Store(false)
		w.down.Store(false)
		w.armed.Store(false)
	}
}

// Send sends a packet of gossip via a relay. If the relays are down it wakes the path and uses that.
func (t *Traversal) Send(to netip.Addr, packet []byte) {
	p := t.peerTable()[to]
	if p != nil && p.remembered.Load() && t.relays.down.Load() {
		t.Wake(to)
		path := p.status.Load()
		if path.State == Direct && !path.Resting && 1+len(packet)+dataplane.MessageOverhead <= path.datagram {
			t.sw.SendMessage(to, path.Direct, append([]byte{kindGossip}, packet...))
		}
	}
	t.relay.Send(to, relay.Gossip, packet) // also while they are down, to notice their return
	t.relays.sent()
}

// Receive takes a packet that came via a relay. It is [relay.Config].Receive.
func (t *Traversal) Receive(from netip.Addr, kind relay.Kind, b []byte) {
	t.relays.received()
	switch kind {
	case relay.Sealed:
		t.sw.ReceiveRelayed(from, b)
	case relay.Gossip:
		t.cfg.Gossip(from, b)
	case relay.Path:
		if len(b) > 0 && len(b) <= 1+maxSiteAddrs*addrLen {
			t.queue(event{vtep: from, b: slices.Clone(b), unsealed: true})
		}
	}
}

// handleUnsealed handles a message that only the relay's TLS protects.
func (t *Traversal) handleUnsealed(p *peer, kind byte, body []byte, now time.Time) {
	switch kind {
	case kindSite:
		t.handleSite(p, parseSite(body), now)
	case kindEchoRequest:
		t.relay.Send(p.vtep, relay.Path, []byte{kindEchoReply})
	}
}

// checkRelays tests the silent relays. If that fails too, it wakes the paths whose last direct route
// is known.
func (t *Traversal) checkRelays(now time.Time) {
	w := &t.relays
	known := slices.DeleteFunc(slices.Clone(t.list), func(p *peer) bool { return !p.remembered.Load() })
	switch {
	case !w.armed.Load():
	case len(known) == 0:
		w.needed.Store(false)
		w.received()
	case w.echoed.CompareAndSwap(false, true):
		for _, p := range known[:min(len(known), maxEchoes)] {
			t.relay.Send(p.vtep, relay.Path, []byte{kindEchoRequest})
		}
		w.timer.Reset(answerTime)
	default:
		w.down.Store(true)
		if !w.armed.Load() { // something has come just now
			w.down.Store(false)
			return
		}
		for _, p := range known {
			t.wake(p, checkTime, now)
		}
	}
}

// remember sets the direct route to try when no relay reaches a peer. r may be nil.
func (t *Traversal) remember(p *peer, r *route) {
	p.last = r
	watch := r != nil && encap.IsNodeAddr(p.vtep) && encap.IsNodeAddr(t.cfg.Self)
	p.remembered.Store(watch)
	if watch {
		t.relays.needed.Store(true)
	}
}
