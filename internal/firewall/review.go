package firewall

import "github.com/ovnd/ovnd/encap"

// maxProbes is how often a denied TCP connection is probed, a second apart, while it stays silent.
const maxProbes = 3

// Adopt adds flows that were open before the filter saw them. They obey the rules after the next call of Review.
func (f *Filter) Adopt(flows []Flow) {
	for _, flow := range flows {
		if flow.Local.Addr().Is4() && flow.Remote.Addr().Is4() {
			f.table.adopt(keyOf(flow), openedBy(flow))
		}
	}
	f.adopted.Store(true)
}

// adopt adds a flow if there is room, or corrects a guess of its direction.
func (t *table) adopt(k key, direction state) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e, known := t.flows[k]
	switch {
	case known && !e.has(guessed):
		return
	case known:
		t.removeLocked(k, e)
	case len(t.flows) >= t.limit:
		return
	default:
		e = entry{last: t.clock.Load(), state: seenIn | seenOut}
	}
	e.state = e.state&^(inbound|guessed) | direction
	t.insertLocked(k, e)
}

// Review asks the rules about all flows again, and ends those that are forbidden now. It returns packets for the
// port: each makes a forbidden TCP connection send a segment, whose sequence numbers [Abort] needs.
func (f *Filter) Review() (probes [][]byte) {
	f.table.reviews.Add(1)
	rules := f.Rules()
	f.table.update(func(k key, e entry) (entry, bool) {
		switch rules.Decide(Query{Flow: k.flow(e.has(inbound))}) {
		case Unknown, Ignore:
			return e, false // its next packet is decided anew
		case Allow:
			e.state &^= denied
		case Deny:
			if !e.has(denied) {
				e.state, e.last, e.probes = e.state|denied, f.table.clock.Load(), 0
				probes = e.probe(k, probes)
			}
		}
		return e, true
	})
	return probes
}

// Tick advances the filter's clock by a second, and forgets silent flows. It returns probes as Review does.
func (f *Filter) Tick() (probes [][]byte) {
	now := f.table.clock.Add(1)
	f.table.update(func(k key, e entry) (entry, bool) {
		if e.has(denied) {
			probes = e.probe(k, probes)
		}
		return e, now-e.last <= e.timeout(k)
	})
	return probes
}

// probe appends a probe for a TCP connection that may still be open. An acknowledgment outside the window
// is answered with one that has the right numbers (RFC 9293 §3.10.7.4), or with a reset.
func (e *entry) probe(k key, probes [][]byte) [][]byte {
	if !k.isTCP() || e.has(finIn|finOut) || e.probes == maxProbes {
		return probes
	}
	e.probes++
	flow := k.flow(true)
	return append(probes, encap.NewTCPSegment(flow.Remote, flow.Local, encap.TCPFlagACK, 0, 0, 0))
}
