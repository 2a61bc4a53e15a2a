package bench

import (
	"context"
	"errors"
	"fmt"

	"github.com/ovnd/ovnd/bench/report"
	"github.com/ovnd/ovnd/bench/traffic"
)

// connectFlows is the number of connections that are open at a time.
const connectFlows = 16

// connects returns a test that opens as many new connections as possible. With request the
// client sends first, as in HTTP and TLS.
func connects(request bool) test {
	name, title := TestConnect, "New TCP connections"
	if request {
		name, title = TestRequest, title+" with a request"
	}
	return test{
		name: name, title: fmt.Sprintf("%s, %d at a time", title, connectFlows), metrics: openMetrics,
		measure: func(ctx context.Context, m *measurement) (report.Round, error) { return m.connects(ctx, request) },
	}
}

func (m *measurement) connects(ctx context.Context, request bool) (round report.Round, err error) {
	source, err := m.source(0, traffic.Spec{Connect: connectFlows, Request: request})
	if err != nil {
		return round, err
	}
	defer source.end()
	if err := m.awaitMore(ctx, packetsOf(source), 0); err != nil {
		return round, err
	}
	if err := m.wait(ctx, m.warmup); err != nil {
		return round, err
	}
	before, err := source.counters()
	if err != nil {
		return round, err
	}
	var w window
	if w.from, err = m.instant(); err != nil {
		return round, err
	}
	if err := m.wait(ctx, m.window); err != nil {
		return round, err
	}
	if err := m.awaitMore(ctx, packetsOf(source), before.Packets); err != nil {
		return round, err
	}
	after, err := source.counters()
	if err != nil {
		return round, err
	}
	if w.to, err = m.instant(); err != nil {
		return round, err
	}
	if _, err := source.stop(); err != nil {
		return round, err
	}
	n := float64(after.Packets - before.Packets)
	if n == 0 {
		return round, errors.New("no connections were opened")
	}
	rate := perSecond(n, after.Clock-before.Clock)
	m.observed = &w
	_, both, host := w.per(rate * w.seconds() / 1e6)
	round.Values = map[string]float64{opened: rate, cpu: both, cpuHost: host}
	return round, nil
}
