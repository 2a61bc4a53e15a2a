package stacklink

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// orphanTimeout is how long the peer of an orphan may be silent, as with Linux's tcp_orphan_retries.
	orphanTimeout = 100 * time.Second
	// goneTimeout replaces it for a peer that has left the network. A peer that is still there answers within maxRTO.
	goneTimeout = 2 * maxRTO
	// orphanInterval is the time between two sweeps.
	orphanInterval = maxRTO
)

// orphans ends the orphans of a stack whose peers are silent. An orphan is a connection that its owner has closed, and
// whose FIN is not acknowledged yet. gVisor would retransmit it for 15 minutes, like an open one. Its user timeout is no
// remedy, because that also cuts off a peer that answers, but reads slowly.
type orphans struct {
	link   *Link
	isGone func(peer netip.Addr) bool // set before the first packet; may be nil
	due    atomic.Bool                // a sweep

	mu      sync.Mutex
	timer   *time.Timer
	silence map[*tcp.Endpoint]silence // at the last sweep
}

type silence struct {
	segments uint64        // that the endpoint had received when it began
	length   time.Duration // in sweeps, so that it does not grow while this process is suspended
}

// ExpectGonePeers makes a link give up closed connections early if isGone reports that their silent peer has left the
// network. Call it before the first packet.
func ExpectGonePeers(l *Link, isGone func(peer netip.Addr) bool) { l.orphans.isGone = isGone }

// schedule makes sure that a sweep is due.
func (o *orphans) schedule() {
	if o.due.Load() || o.due.Swap(true) {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.link.IsAttached() {
		o.timer = wakeup.AlignedAfterFunc(orphanInterval, o.sweep)
	}
}

func (o *orphans) stop() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.timer != nil {
		o.timer.Stop()
	}
}

// sweep aborts the orphans that have been silent for too long, and repeats itself while there are others.
func (o *orphans) sweep() {
	o.due.Store(false)
	o.mu.Lock()
	before := o.silence
	o.mu.Unlock()
	now := make(map[*tcp.Endpoint]silence)
	for ep, peer := range o.all() {
		s := silence{segments: ep.Stats().(*tcp.Stats).SegmentsReceived.Value()}
		if last, ok := before[ep]; ok && last.segments == s.segments {
			s.length = last.length + orphanInterval
		}
		if s.length >= orphanTimeout || s.length >= goneTimeout && o.isGone != nil && o.isGone(peer) {
			ep.Abort()
		} else {
			now[ep] = s
		}
	}
	o.mu.Lock()
	o.silence = now
	o.mu.Unlock()
	if len(now) > 0 {
		o.schedule()
	}
}

// all returns the orphans with their peers. gVisor has one list of closed endpoints for all stacks.
func (o *orphans) all() map[*tcp.Endpoint]netip.Addr {
	all := make(map[*tcp.Endpoint]netip.Addr)
	for _, closed := range tcpip.GetDanglingEndpoints() {
		ep, ok := closed.(*tcp.Endpoint)
		if !ok || !AwaitsFINAck(ep.EndpointState()) {
			continue
		}
		if c := connectionOf(ep); c.endpoint(o.link.stack) == ep {
			all[ep] = c.remote.Addr()
		}
	}
	return all
}
