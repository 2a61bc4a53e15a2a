package bench

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ovnd/ovnd/bench/report"
	"github.com/ovnd/ovnd/bench/traffic"
)

// bulk returns a test with TCP flows from a to b that send as fast as possible.
func bulk(flows int) test {
	title := "TCP, one flow"
	if flows > 1 {
		title = fmt.Sprintf("TCP, %d flows", flows)
	}
	return test{
		name: fmt.Sprintf("tcp%d", flows), title: title, metrics: bulkMetrics, dials: true, direction: toPeer,
		measure: func(ctx context.Context, m *measurement) (report.Round, error) { return m.bulk(ctx, flows, 0) },
	}
}

// bulkTests returns bulk and its reverse: the two directions of a gateway or a proxy run different code, and a real
// link often has two different rates.
func bulkTests(flows int) []test {
	back := bulk(flows)
	back.name, back.direction = back.name+"-reverse", fromPeer
	back.measure = func(ctx context.Context, m *measurement) (report.Round, error) { return m.reverse(ctx, flows) }
	return []test{bulk(flows), back}
}

// reverse measures TCP flows from b to a. The source on a opens them, as a client that downloads.
func (m *measurement) reverse(ctx context.Context, flows int) (round report.Round, err error) {
	source, err := m.source(0, traffic.Spec{TCPFlows: flows, Reverse: true})
	if err != nil {
		return round, err
	}
	defer source.end()
	defer m.countLibrary(source)()
	m.receiver = source
	if err := m.awaitArrival(ctx, bytesAt(0), instant{}); err != nil {
		return round, err
	}
	w, err := m.observe(ctx, bytesAt(0))
	if err != nil {
		return round, err
	}
	if wrong := w.to.sinks[0].Corrupt; wrong > 0 {
		return round, &IntegrityError{wrong}
	}
	if round, err = m.bulkRound(&w); err != nil {
		return round, err
	}
	round.Values[cpuSender], round.Values[cpuReceiver] = round.Values[cpuReceiver], round.Values[cpuSender]
	m.receiver = nil
	_, err = m.stopFlows(ctx, source)
	return round, err
}

// countLibrary counts the source's CPU time as the plane's until undo, if the subject is a network stack inside it.
func (m *measurement) countLibrary(source *child) (undo func()) {
	if m.plane.library == nil {
		return func() {}
	}
	a := m.plane.ends[0]
	a.tools = []*process{{Process: source.Process, child: source}}
	return func() { a.tools = nil }
}

// both returns a test with one TCP flow in each direction at the same time.
func both() test {
	return test{
		name: "tcp-both", title: "TCP, one flow in each direction", metrics: bothMetrics,
		measure: func(ctx context.Context, m *measurement) (report.Round, error) { return m.bulk(ctx, 1, 1) },
		skip: func(p *plane) string {
			if p.ends[0].sink == nil {
				return "the subject carries no connections towards the traffic source"
			}
			return ""
		},
	}
}

func (m *measurement) bulk(ctx context.Context, there, back int) (round report.Round, err error) {
	before, err := m.sinks()
	if err != nil {
		return round, err
	}
	var sources []*child
	defer func() {
		for _, s := range sources {
			s.end()
		}
	}()
	for end, flows := range []int{there, back} {
		if flows == 0 {
			continue
		}
		s, err := m.source(end, traffic.Spec{TCPFlows: flows})
		if err != nil {
			return round, err
		}
		sources = append(sources, s)
		if err := m.awaitArrival(ctx, bytesAt(1-end), before); err != nil {
			return round, err
		}
	}
	defer m.countLibrary(sources[0])()
	w, err := m.observe(ctx, (*instant).bytes)
	if err != nil {
		return round, err
	}
	sent, err := m.stopFlows(ctx, sources...)
	if err != nil {
		return round, err
	}
	if round, err = m.bulkRound(&w); err != nil {
		return round, err
	}
	if back == 0 {
		m.plane.capacity = w.gbits(1) * 1e9
	} else {
		round.Values[forward] = w.gbits(1)
		round.Values[backward] = w.gbits(0)
	}
	return round, m.verifyTCP(ctx, before, sent)
}

// stopFlows ends TCP sources, and returns the bytes that they have sent. A slow line would carry their
// send buffers for seconds, into the next measurement. So there they are killed, which resets their flows.
func (m *measurement) stopFlows(ctx context.Context, sources ...*child) (sent uint64, err error) {
	set, finish := m.plane.setup, (*child).stop
	if set.isLimited() && !set.verify && m.plane.library == nil {
		finish = (*child).counters
	}
	for _, s := range sources {
		c, err := finish(s)
		if err != nil {
			return 0, err
		}
		s.end()
		sent += c.Bytes
	}
	if set.real != nil { // all subjects share its queue
		_, err = m.waitDrained(ctx)
	}
	return sent, err
}

// intervals returns the Gbit/s in equal parts of the window. The readings are not evenly spaced, because each
// may have waited for a CPU or in the link's queue. So a part gets its share of each step that overlaps it.
func (w *window) intervals() report.Intervals {
	values := make([]float64, len(w.readings)-1)
	length := w.seconds() / float64(len(values))
	for i := range values {
		step := window{from: w.readings[i], to: w.readings[i+1]}
		from, to := (step.from.at-w.from.at).Seconds()/length, (step.to.at-w.from.at).Seconds()/length
		for part := int(from); part < len(values) && float64(part) < to; part++ {
			overlap := min(to, float64(part+1)) - max(from, float64(part))
			values[part] += overlap * (step.gbits(0) + step.gbits(1))
		}
	}
	return report.Intervals{Metric: throughput, Seconds: length, Values: values}
}

func (m *measurement) bulkRound(w *window) (report.Round, error) {
	bytes := w.bytes(0) + w.bytes(1)
	if bytes == 0 {
		return report.Round{}, errors.New("no TCP data arrived")
	}
	ends, both, host := w.per(bytes / 1e9)
	values := map[string]float64{
		throughput: w.gbits(0) + w.gbits(1),
		cpu:        both, cpuSender: ends[0], cpuReceiver: ends[1], cpuHost: host,
	}
	var used usage
	for k := range w.to.tools {
		used.add(w.to.tools[k].since(w.from.tools[k]))
	}
	if used.cpu > 0 && !m.plane.proxied { // the plane has processes, and the kernel counts their calls
		values[calls] = float64(used.calls) / (bytes / 1e9)
		values[copies] = float64(used.moved+used.octets) / bytes
	}
	if made := w.to.allocs - w.from.allocs; w.to.allocs > 0 {
		values[allocs] = float64(made) / (bytes / 1e9)
	}
	return report.Round{Values: values, Intervals: []report.Intervals{w.intervals()}}, nil
}

// verifyTCP waits until all sent bytes have arrived, if data is verified.
func (m *measurement) verifyTCP(ctx context.Context, before instant, sent uint64) error {
	if !m.plane.setup.verify {
		return nil
	}
	ctx, cancel := context.WithTimeoutCause(ctx, childTimeout, errors.New("data is missing"))
	defer cancel()
	for {
		now, err := m.sinks()
		if err != nil {
			return err
		}
		if err := now.corruption(before); err != nil {
			return err
		}
		arrived := now.bytes() - before.bytes()
		if arrived == sent {
			return nil
		}
		if err := m.wait(ctx, 10*time.Millisecond); err != nil {
			return fmt.Errorf("%d of %d bytes arrived: %w", arrived, sent, err)
		}
	}
}
