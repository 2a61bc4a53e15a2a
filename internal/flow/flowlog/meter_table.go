package flowlog

import (
	"net/netip"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

const (
	// maxFlows limits the flows of one port. Each takes about 300 bytes.
	maxFlows = 1 << 17
	// evictionSample is the number of flows that a full table compares. It evicts the flow that has been idle longest.
	evictionSample = 8
	// roomForRefused is the number of flows up to which a table keeps refused connections, so that a scan evicts nothing.
	roomForRefused = 256
	// maxClosed is the number of closed connections whose retransmissions a table recognizes.
	maxClosed = 16
)

// A state says how far a flow has been logged.
type state uint8

const (
	opening     state = iota // not logged yet: the flow waits for an answer
	unnamed                  // like opening, but its edge was made before gossip announced the remote end
	midstream                // not logged yet: the flow began before the meter, and waits for its opener and names
	failed                   // logged as failed; a late answer changes the state to logged
	undelivered              // like failed, for UDP that the switch has stopped; datagrams that pass change the state too
	refused                  // a connection that got a reset, kept so that a repeated SYN does not count again
	logged                   // logged as ok; the meter goes on adding bytes
	ignored                  // not logged, because another meter counts the flow
)

// A flow is a TCP connection, or the datagrams between two ports.
type flow struct {
	edge        Edge
	local       netip.Addr
	bytes       uint64 // since the last report
	began, last int64  // by the table's clock
	isn         uint32
	streams     [2]stream // of TCP, by direction
	delivery    Delivery  // of UDP
	progress    flowtrack.Progress
	opener      flowtrack.Opener
	state       state
}

func (f *flow) answered() bool { return f.progress.Has(flowtrack.Answered) }

// timeout returns the seconds without a packet after which the table forgets the flow.
func (f *flow) timeout(k key) int64 {
	if f.state == refused {
		return patience
	}
	return int64(f.progress.Timeout(k.IsTCP()))
}

// with returns the flow, whose key is k, with both addresses.
func (f *flow) with(k key) flowtrack.Flow {
	whole := k.Flow(f.opener)
	whole.Local = netip.AddrPortFrom(f.local, k.LocalPort)
	return whole
}

// A table has some of a meter's flows. The log watches the table while the table is not empty.
type table struct {
	meter *Meter

	mu    sync.Mutex
	flows map[key]*flow // nil: the log does not watch the table
	clock int64         // Unix time of the last collection

	closed     []key // a ring of the latest connections that both ends have closed
	nextClosed int   // its next index; with this field a table fills one cache line
}

// addLocked adds a flow in state midstream, with an unknown opener.
func (t *table) addLocked(k key, local netip.Addr) *flow {
	if t.flows == nil {
		t.flows, t.clock = make(map[key]*flow), time.Now().Unix()
		t.meter.log.Watch(t)
	}
	if len(t.flows) >= maxFlows/numTables {
		t.evictLocked()
	}
	f := &flow{state: midstream, began: t.clock, last: t.clock, local: local}
	t.flows[k] = f
	return f
}

// openLocked records that p is the first packet of the new flow f.
func (t *table) openLocked(f *flow, p *packet) {
	f.opener, f.state = p.dir.Sender(), opening
	k := p.key
	if p.nextHop.IsValid() {
		k = flowtrack.KeyOf(k.Protocol, netip.AddrPortFrom(p.nextHop, k.LocalPort), netip.AddrPortFrom(p.nextHop, k.RemotePort))
	} else if t.meter.namer.Awaits(p.key.Remote().Addr()) {
		f.state = unnamed
	}
	t.nameLocked(k, f)
}

// evictLocked ends an idle flow. If that flow goes on, its opener is unknown.
func (t *table) evictLocked() {
	var oldest key
	sampled := 0
	for k, f := range t.flows {
		if sampled == 0 || f.last < t.flows[oldest].last {
			oldest = k
		}
		sampled++
		if sampled == evictionSample {
			break
		}
	}
	t.endLocked(oldest, t.flows[oldest])
}

// datagram counts a UDP datagram, or several of one flow.
func (t *table) datagram(p *packet) *Delivery {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.flows[p.key]
	if f == nil {
		f = t.addLocked(p.key, p.local())
		if t.clock >= t.meter.doubtUntil {
			t.openLocked(f, p)
		}
	}
	f.last = t.clock
	f.progress |= flowtrack.Sent(p.dir, 0)
	f.bytes += uint64(p.DataLen())
	if f.state != opening && f.state != unnamed && f.state != undelivered {
		return nil
	}
	f.delivery.sent++
	return &f.delivery
}

// unreachable handles an ICMP error about a flow.
func (t *table) unreachable(k key, verdict Verdict) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch f := t.flows[k]; {
	case f == nil, f.answered():
	case f.state == ignored, f.state == midstream:
		delete(t.flows, k)
	case f.state == undelivered:
		f.delivery.Stop() // the server's port may open later
	default:
		t.countLocked(k, f, verdict)
	}
}

func (t *table) endLocked(k key, f *flow) {
	t.reportLocked(k, f, atEnd)
	delete(t.flows, k)
}

// Collect implements [flowlog.Source].
func (t *table) Collect(now time.Time, silentToo bool) {
	when := eachSecond
	if silentToo {
		when = withSilent
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.clock = now.Unix()
	for k, f := range t.flows {
		if t.clock-f.last > f.timeout(k) {
			t.endLocked(k, f)
		} else {
			t.reportLocked(k, f, when)
		}
	}
	if len(t.flows) == 0 {
		t.flows = nil
		t.meter.log.Unwatch(t)
	}
}

// endAll ends all flows.
func (t *table) endAll(now time.Time) {
	t.mu.Lock()
	for k, f := range t.flows {
		t.endLocked(k, f)
	}
	t.mu.Unlock()
	t.Collect(now, false)
}
