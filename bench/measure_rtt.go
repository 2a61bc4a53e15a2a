package bench

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"

	"github.com/ovnd/ovnd/bench/report"
	"github.com/ovnd/ovnd/bench/traffic"
)

// echoInterval is the time between two echo requests, long enough that they are no
// load.
const echoInterval = 5 * time.Millisecond

var rttMetrics = []report.Metric{
	{Name: p50, Title: "p50 µs", Unit: "µs", Better: report.LowerIsBetter},
	{Name: p99, Title: "p99 µs", Unit: "µs", Better: report.LowerIsBetter},
	{Name: loss, Title: "loss %", Unit: "%", Better: report.LowerIsBetter},
	{Name: throughput, Title: "load Gbit/s", Unit: "Gbit/s", Better: report.Informative},
}

// A load is the TCP traffic during which round trips are measured.
type load int

const (
	idle load = iota
	half      // one flow at half of its maximum throughput
	full      // one flow at its maximum throughput
)

// roundTrips returns a test of latency, with ICMP echo requests on a fixed schedule
// or with datagrams that the sink returns.
func roundTrips(beside load, udp bool) test {
	t := test{name: "rtt-idle", title: "Round trip, idle", metrics: rttMetrics[:3]}
	switch beside {
	case half:
		t.name, t.title, t.metrics = "rtt-half", "Round trip beside a TCP flow at half speed", rttMetrics
	case full:
		t.name, t.title, t.metrics = "rtt-full", "Round trip beside a TCP flow", rttMetrics
	}
	if beside != idle {
		t.direction = toPeer
	}
	if udp {
		t.title += ", UDP"
	} else {
		t.title += ", ICMP"
	}
	t.measure = func(ctx context.Context, m *measurement) (report.Round, error) { return m.roundTrips(ctx, beside, udp) }
	return t
}

func (m *measurement) roundTrips(ctx context.Context, beside load, udp bool) (round report.Round, err error) {
	if beside == idle {
		return m.echo(ctx, udp)
	}
	spec := traffic.Spec{TCPFlows: 1}
	if beside == half {
		if spec.TCPRate, err = m.halfLoad(ctx); err != nil {
			return round, err
		}
	}
	return m.besideFlow(ctx, spec, func() (report.Round, error) { return m.echo(ctx, udp) })
}

// besideFlow calls measure while a TCP flow runs, and adds the flow's throughput to the result.
func (m *measurement) besideFlow(ctx context.Context, spec traffic.Spec, measure func() (report.Round, error)) (round report.Round, err error) {
	before, err := m.sinks()
	if err != nil {
		return round, err
	}
	source, err := m.source(0, spec)
	if err != nil {
		return round, err
	}
	defer source.end()
	if err := m.awaitArrival(ctx, bytesAt(1), before); err != nil {
		return round, err
	}
	if err := m.warmUp(ctx); err != nil {
		return round, err
	}
	if before, err = m.sinks(); err != nil {
		return round, err
	}
	if round, err = measure(); err != nil {
		return round, err
	}
	after, err := m.sinks()
	if err != nil {
		return round, err
	}
	round.Values[throughput] = (&window{from: before, to: after}).gbits(1)
	_, err = m.stopFlows(ctx, source)
	return round, err
}

// halfLoad returns half of the throughput in bits per second that one TCP flow last
// reached on the plane. If there is none yet, it measures one.
func (m *measurement) halfLoad(ctx context.Context) (float64, error) {
	if m.plane.capacity == 0 {
		quiet := *m
		quiet.progress = nil
		if _, err := quiet.bulk(ctx, 1, 0); err != nil {
			return 0, err
		}
	}
	return m.plane.capacity / 2, nil
}

// echo measures round trips for the window's length.
func (m *measurement) echo(ctx context.Context, udp bool) (round report.Round, err error) {
	source, err := m.source(0, traffic.Spec{EchoInterval: echoInterval, EchoUDP: udp})
	if err != nil {
		return round, err
	}
	defer source.end()
	if err := m.awaitMore(ctx, answersOf(source), 0); err != nil {
		return round, err
	}
	if err := m.wait(ctx, m.window); err != nil {
		return round, err
	}
	c, err := source.stop()
	if err != nil {
		return round, err
	}
	if c.Answered == 0 {
		return round, errors.New("no echo request was answered")
	}
	if round, err = latencyRound(c.RTT); err != nil {
		return round, err
	}
	round.Latency.Lost = int64(c.Packets - c.Answered)
	round.Values[loss] = lost(c.Packets, c.Answered)
	return round, nil
}

// latencyRound returns a round with the distribution and the percentiles of a source's histogram.
func latencyRound(histogram string) (round report.Round, err error) {
	h, err := hdrhistogram.Decode([]byte(histogram))
	if err != nil {
		return round, fmt.Errorf("histogram of the source: %w", err)
	}
	round.Latency = report.NewLatency(h, 0)
	round.Values = map[string]float64{
		p50: float64(h.ValueAtQuantile(50)) / 1e3,
		p99: float64(h.ValueAtQuantile(99)) / 1e3,
	}
	return round, nil
}
