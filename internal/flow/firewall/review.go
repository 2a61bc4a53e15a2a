package firewall

import (
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// maxProbes is how often a denied TCP connection is probed, a second apart, while it stays silent.
const maxProbes = 3

// Adopt adds flows that were open before the filter saw them. If a flow is listed twice, the first known opener
// counts. The flows obey the rules after the next call of Review.
func (f *Filter) Adopt(flows []Flow) {
	for _, flow := range flows {
		if flow.Local.Addr().Is4() && flow.Remote.Addr().Is4() {
			f.table.adopt(flow.Key(), flow.Opener())
		}
	}
	f.adopted.Store(true)
}

// adopt adds a flow if there is room, or corrects its opener.
func (t *table) adopt(k key, opener flowtrack.Opener) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e, known := t.flows[k]
	switch {
	case known && !e.tentative:
		return
	case known:
		t.removeLocked(k, e)
	case len(t.flows) >= t.limit:
		return
	default:
		e = entry{last: t.clock.Load(), progress: flowtrack.Answered}
	}
	e.opener, e.tentative = opener, opener == flowtrack.Unknown
	t.insertLocked(k, e)
}

// Review asks the rules about all flows again, and ends those that are forbidden now. It returns packets for the
// port: each packet makes a forbidden TCP connection send a segment, because [Abort] needs its sequence numbers.
func (f *Filter) Review() (probes [][]byte) {
	f.table.reviews.Add(1)
	rules := f.Rules()
	f.table.update(func(k key, e entry) (entry, bool) {
		switch verdictOn(rules, k, e) {
		case Ignore:
			return e, false
		case Unknown:
			e.state = undecided
		case Allow:
			e.state = allowed
		case Deny:
			if e.state != denied {
				e.state, e.last, e.probes = denied, f.table.clock.Load(), 0
				probes = e.probe(k, probes)
			}
		}
		return e, true
	})
	return probes
}

// verdictOn decides about an open flow. A flow with an unknown opener is denied only if neither end may open it.
func verdictOn(rules Rules, k key, e entry) Verdict {
	verdict := rules.Decide(Query{Flow: k.Flow(e.opener), Open: true, Client: e.client.addr()})
	if verdict == Deny && e.opener == flowtrack.Unknown {
		return rules.Decide(Query{Flow: k.Flow(flowtrack.Remote), Open: true})
	}
	return verdict
}

// Tick advances the filter's clock by a second, and forgets silent flows. It returns probes as Review does.
func (f *Filter) Tick() (probes [][]byte) {
	now := f.table.clock.Add(1)
	f.table.update(func(k key, e entry) (entry, bool) {
		if e.state == denied {
			probes = e.probe(k, probes)
		}
		return e, now-e.last <= e.timeout(k)
	})
	return probes
}

// probe appends a [Probe] for a TCP connection that may still be open.
func (e *entry) probe(k key, probes [][]byte) [][]byte {
	if !k.IsTCP() || e.progress.Has(flowtrack.Closed) || e.probes == maxProbes {
		return probes
	}
	probes = append(probes, Probe(k.Local(), k.Remote(), int(e.probes)))
	e.probes++
	return probes
}
