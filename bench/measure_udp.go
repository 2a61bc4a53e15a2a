package bench

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ovnd/ovnd/bench/report"
)

const (
	// drain is how long a UDP sink must receive nothing before missing datagrams
	// count as lost.
	drain = 50 * time.Millisecond
	// longestDrain limits that wait.
	longestDrain = time.Second
	// orderFlows is the number of flows when data and its order are verified:
	// enough to use several queues and sockets.
	orderFlows = 16
	// nearLimit is the share of a rate from which another rate counts as the same.
	nearLimit = 0.9
)

// rate returns a test with UDP at a fixed rate in datagrams per second.
func rate(load datagrams, pps int) test {
	return test{
		name: "udp" + load.name, title: fmt.Sprintf("UDP, %v, %g kpps offered", load, float64(pps)/1e3),
		metrics: rateMetrics, params: load.params(), direction: toPeer,
		skip:          func(p *plane) string { return p.setup.real.overload(load, pps) },
		measure:       func(ctx context.Context, m *measurement) (report.Round, error) { return m.rate(ctx, load, pps) },
		atSourceLimit: func(v map[string]float64) bool { return v[offered]*1e3 < nearLimit*float64(pps) },
	}
}

// rate measures UDP. Loss is counted over the whole run, not over the window, so
// that datagrams in flight at either end of the window do not count as lost.
func (m *measurement) rate(ctx context.Context, load datagrams, pps int) (round report.Round, err error) {
	before, err := m.sinks()
	if err != nil {
		return round, err
	}
	spec := load.spec()
	if spec.UDPRate = float64(pps); m.plane.setup.verify {
		spec.UDPFlows = max(spec.UDPFlows, orderFlows)
	}
	source, err := m.source(0, spec)
	if err != nil {
		return round, err
	}
	defer source.end()
	if err := m.awaitMore(ctx, packetsOf(source), 0); err != nil {
		return round, err
	}
	first, err := source.counters()
	if err != nil {
		return round, err
	}
	w, err := m.observe(ctx, (*instant).packets)
	if err != nil {
		return round, err
	}
	last, err := source.counters()
	if err != nil {
		return round, err
	}
	sent, err := source.stop()
	if err != nil {
		return round, err
	}
	after, err := m.waitDrained(ctx)
	if err != nil {
		return round, err
	}
	packets := float64(w.to.packets() - w.from.packets())
	if packets == 0 || sent.Packets == 0 {
		return round, errors.New("no UDP datagrams arrived")
	}
	_, both, host := w.per(packets / 1e6)
	round.Values = map[string]float64{
		received:   packets / 1e3 / w.seconds(),
		offered:    perSecond(float64(last.Packets-first.Packets)/1e3, last.Clock-first.Clock),
		loss:       lost(sent.Packets, after.packets()-before.packets()),
		disordered: 100 * float64(after.sinks[1].Disordered-before.sinks[1].Disordered) / float64(sent.Packets),
		cpu:        both, cpuHost: host,
	}
	return round, after.corruption(before)
}

// lost returns the percentage of sent packets that did not arrive.
func lost(sent, got uint64) float64 {
	if got >= sent {
		return 0
	}
	return 100 * (1 - float64(got)/float64(sent))
}

// waitDrained waits until the sinks receive nothing for a while, and returns their
// counters.
func (m *measurement) waitDrained(ctx context.Context) (instant, error) {
	line := m.plane.setup.line
	last, err := m.sinks()
	for end := time.Now().Add(longestDrain + line.Queue + line.Delay); err == nil && time.Now().Before(end); {
		if err = m.wait(ctx, drain+line.Delay); err != nil {
			break
		}
		var now instant
		now, err = m.sinks()
		if now.packets() == last.packets() && now.bytes() == last.bytes() {
			break
		}
		last = now
	}
	return last, err
}
