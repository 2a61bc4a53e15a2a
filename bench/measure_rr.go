package bench

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ovnd/ovnd/bench/report"
	"github.com/ovnd/ovnd/bench/traffic"
)

// rrInterval is the time between two requests of the test rr-paced.
const rrInterval = time.Millisecond

var (
	rrMetrics = []report.Metric{
		{Name: answered, Unit: "1/s", Better: report.HigherIsBetter},
		{Name: cpu, Title: "cpu µs/r", Unit: "µs/r", Better: report.LowerIsBetter},
		{Name: p50, Title: "p50 µs", Unit: "µs", Better: report.LowerIsBetter},
		{Name: p99, Title: "p99 µs", Unit: "µs", Better: report.LowerIsBetter},
		{Name: cpuHost, Title: "host µs/r", Unit: "µs/r", Better: report.LowerIsBetter},
	}
	// At a fixed rate, and beside a flow, the result is the latency.
	rrPacedMetrics = []report.Metric{rrMetrics[2], rrMetrics[1], rrMetrics[3], rrMetrics[4]}
	rrFullMetrics  = slices.Concat(rrMetrics[2:4], rttMetrics[3:])
)

// rr returns a test of small requests on open connections, as many as are answered.
func rr(connections int) test {
	title := "Requests, one connection"
	if connections > 1 {
		title = fmt.Sprintf("Requests, %d connections", connections)
	}
	return rrTest(fmt.Sprintf("rr%d", connections), title, rrMetrics, traffic.Spec{RR: connections})
}

// rrPaced returns a test of requests at a low rate, at which every thread sleeps between two.
func rrPaced() test {
	return rrTest(testRRPaced, "Requests, 1,000 a second", rrPacedMetrics, traffic.Spec{RR: 1, RRInterval: rrInterval})
}

// rrFull returns a test of requests beside a bulk flow.
func rrFull() test {
	t := rrTest(testRRFull, "Requests beside a TCP flow", rrFullMetrics, traffic.Spec{RR: 1})
	t.direction = toPeer
	alone := t.measure
	t.measure = func(ctx context.Context, m *measurement) (report.Round, error) {
		return m.besideFlow(ctx, traffic.Spec{TCPFlows: 1}, func() (report.Round, error) { return alone(ctx, m) })
	}
	return t
}

func rrTest(name, title string, metrics []report.Metric, spec traffic.Spec) test {
	measure := func(ctx context.Context, m *measurement) (report.Round, error) {
		round, err := m.rr(ctx, spec)
		for name := range round.Values {
			if !slices.ContainsFunc(metrics, func(m report.Metric) bool { return m.Name == name }) {
				delete(round.Values, name)
			}
		}
		return round, err
	}
	return test{name: name, title: title, metrics: metrics, measure: measure}
}

// rr measures requests. The latencies include those of the warm-up.
func (m *measurement) rr(ctx context.Context, spec traffic.Spec) (round report.Round, err error) {
	source, err := m.source(0, spec)
	if err != nil {
		return round, err
	}
	defer source.end()
	if err := m.awaitMore(ctx, answersOf(source), 0); err != nil {
		return round, err
	}
	w, err := m.observe(ctx, (*instant).packets)
	if err != nil {
		return round, err
	}
	c, err := source.stop()
	if err != nil {
		return round, err
	}
	n := float64(w.to.packets() - w.from.packets())
	if n == 0 || c.Answered == 0 {
		return round, errors.New("no request was answered")
	}
	if round, err = latencyRound(c.RTT); err != nil {
		return round, err
	}
	round.Values[answered] = n / w.seconds()
	_, round.Values[cpu], round.Values[cpuHost] = w.per(n / 1e6)
	return round, nil
}
