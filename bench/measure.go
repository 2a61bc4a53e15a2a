package bench

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/ovnd/ovnd/bench/report"
	"github.com/ovnd/ovnd/bench/traffic"
)

// A test is one kind of load. It can run on any plane.
type test struct {
	name    string
	title   string
	params  map[string]string
	varies  string
	metrics []report.Metric // ratios are computed from the first one
	measure func(ctx context.Context, m *measurement) (report.Round, error)
	// skip returns why the test cannot run on a plane, or "" if it can.
	skip func(p *plane) string
	// dials is set if the test needs nothing but TCP connections from a to b.
	dials bool
	// direction is toPeer or fromPeer if the load goes one way. See titleIn.
	direction string
	// atSourceLimit reports whether a round's result is the traffic source's and not the plane's; it may be nil.
	atSourceLimit func(values map[string]float64) bool
	// together returns how many planes can run the test at the same time; nil: one.
	together func(s *setup) int
}

// Directions of tests.
const (
	toPeer   = ", to the peer"
	fromPeer = ", from the peer"
)

// titleIn returns the test's title with its direction. On one machine only the reverse has a name, iperf3's.
func (t *test) titleIn(s *setup) string {
	switch {
	case s.real != nil:
		return t.title + t.direction
	case t.direction == fromPeer:
		return t.title + ", reverse"
	}
	return t.title
}

// skipReason returns why the test cannot run on a plane, or "" if it can.
func (t *test) skipReason(p *plane) string {
	switch {
	case p.library != nil && !t.dials:
		return "the subject is a network stack inside the traffic source, which sends only TCP flows"
	case t.skip != nil:
		return t.skip(p)
	}
	return ""
}

// Names of metrics.
const (
	throughput  = "throughput"
	forward     = "forward"
	backward    = "backward"
	cpu         = "cpu"
	cpuSender   = "cpu_sender"
	cpuReceiver = "cpu_receiver"
	cpuHost     = "cpu_host"
	calls       = "calls"
	copies      = "copies"
	allocs      = "allocs"
	received    = "received"
	offered     = "offered"
	loss        = "loss"
	disordered  = "disordered"
	opened      = "opened"
	answered    = "answered"
	p50         = "p50"
	p99         = "p99"
)

var (
	bulkMetrics = []report.Metric{
		{Name: throughput, Unit: "Gbit/s", Better: report.HigherIsBetter},
		{Name: cpu, Title: "cpu s/GB", Unit: "s/GB", Better: report.LowerIsBetter},
		{Name: cpuSender, Title: "sender's", Unit: "s/GB", Better: report.LowerIsBetter},
		{Name: cpuReceiver, Title: "receiver's", Unit: "s/GB", Better: report.LowerIsBetter},
		{Name: cpuHost, Title: "host s/GB", Unit: "s/GB", Better: report.LowerIsBetter},
		{Name: calls, Title: "calls/GB", Unit: "1/GB", Better: report.LowerIsBetter},
		{Name: copies, Title: "copies", Unit: "B/B", Better: report.LowerIsBetter},
		{Name: allocs, Title: "allocs/GB", Unit: "1/GB", Better: report.LowerIsBetter},
	}
	bothMetrics = slices.Insert(slices.Clone(bulkMetrics), 1,
		report.Metric{Name: forward, Title: "there", Unit: "Gbit/s", Better: report.HigherIsBetter},
		report.Metric{Name: backward, Title: "back", Unit: "Gbit/s", Better: report.HigherIsBetter})
	rateMetrics = []report.Metric{
		{Name: received, Unit: "kpps", Better: report.HigherIsBetter},
		{Name: offered, Title: "offered", Unit: "kpps", Better: report.Informative},
		{Name: loss, Title: "loss %", Unit: "%", Better: report.LowerIsBetter},
		{Name: disordered, Title: "disordered %", Unit: "%", Better: report.LowerIsBetter},
		{Name: cpu, Title: "cpu µs/p", Unit: "µs/p", Better: report.LowerIsBetter},
		{Name: cpuHost, Title: "host µs/p", Unit: "µs/p", Better: report.LowerIsBetter},
	}
	openMetrics = []report.Metric{
		{Name: opened, Unit: "1/s", Better: report.HigherIsBetter},
		{Name: cpu, Title: "cpu µs/c", Unit: "µs/c", Better: report.LowerIsBetter},
		{Name: cpuHost, Title: "host µs/c", Unit: "µs/c", Better: report.LowerIsBetter},
	}
)

// coreMetrics returns the further metrics of a test with CPU time in a run with a peer: this machine's, and the peer's.
func (t *test) coreMetrics() []report.Metric {
	here, there := "cores_sender", "cores_receiver"
	if t.direction == fromPeer {
		here, there = there, here
	}
	return []report.Metric{
		{Name: here, Title: "busy cores here", Unit: "cores", Better: report.Informative},
		{Name: there, Title: "at the peer", Unit: "cores", Better: report.Informative},
	}
}

// A measurement is one test on one plane in one round.
type measurement struct {
	plane    *plane
	round    int
	warmup   time.Duration // from the start of the traffic to the window
	window   time.Duration // measured time
	interval time.Duration // the window is divided into these for progress and report.Intervals
	progress func(from, to time.Duration, bytes, packets uint64)
	members  []*child // the sinks of a multicast group; they count as b's
	receiver *child   // of flows from b; it counts as a's sink
	observed *window  // the last one
}

// An instant holds the values of all counters at one moment.
type instant struct {
	at       time.Duration // by the clock of the receiver
	sinks    [2]reply
	tools    [2]usage         // of the plane's processes, by end
	allocs   uint64           // heap objects of the planes' Go programs that are children
	machines [2]time.Duration // CPU time of this one, and of the peer
	clocks   [2]time.Duration // of the machines, when their CPU time was read
}

func (i *instant) bytes() uint64   { return i.sinks[0].Bytes + i.sinks[1].Bytes }
func (i *instant) packets() uint64 { return i.sinks[0].Packets + i.sinks[1].Packets }

func (m *measurement) instant() (i instant, err error) {
	if i, err = m.sinks(); err != nil {
		return i, err
	}
	for k, e := range m.plane.ends {
		for _, t := range e.tools {
			var u usage
			var r reply
			if t.Process != nil {
				u, err = usageOf(t.Process)
			}
			if t.child != nil && err == nil {
				r, err = t.child.counters()
			}
			if err != nil {
				return i, err
			}
			i.allocs += r.Allocs
			i.tools[k].add(u)
			i.tools[k].add(usage{cpu: r.CPU, calls: r.Calls, moved: r.Moved})
		}
	}
	i.clocks = [2]time.Duration{time.Since(processStart), i.sinks[1].Clock}
	i.machines[1] = i.sinks[1].Busy // 0 without a peer
	i.machines[0], err = hostBusy()
	return i, err
}

// A window holds the counters at the start and the end of the measured time.
type window struct {
	from, to instant
	readings []instant // of the sinks: from, to, and those between them
}

func (w *window) seconds() float64 { return (w.to.at - w.from.at).Seconds() }

func (w *window) bytes(end int) float64 {
	return float64(w.to.sinks[end].Bytes - w.from.sinks[end].Bytes)
}

// gbits returns the Gbit/s that arrived at an end.
func (w *window) gbits(end int) float64 {
	return perSecond(w.bytes(end)*8/1e9, w.to.sinks[end].Clock-w.from.sinks[end].Clock)
}

// perSecond returns a rate, or 0 if no time has passed.
func perSecond(amount float64, d time.Duration) float64 {
	if d <= 0 {
		return 0
	}
	return amount / d.Seconds()
}

// per divides the used CPU seconds by units: those of each end's processes,
// their sum, and those of the whole machine or both machines.
func (w *window) per(units float64) (ends [2]float64, both, host float64) {
	for k := range ends {
		ends[k] = (w.to.tools[k].cpu - w.from.tools[k].cpu).Seconds() / units
		both += ends[k]
		host += w.cores(k) * w.seconds() / units
	}
	return ends, both, host
}

// cores returns how many CPUs of a machine were busy.
func (w *window) cores(machine int) float64 {
	busy := max(w.to.machines[machine]-w.from.machines[machine], 0) // idle time is rounded
	return perSecond(busy.Seconds(), w.to.clocks[machine]-w.from.clocks[machine])
}

// awaitMore waits until count returns more than before, which shows that traffic
// flows: on a busy machine that can take longer than a short window.
// After childTimeout it returns nil, and the caller reports that nothing arrived.
func (m *measurement) awaitMore(ctx context.Context, count func() (uint64, error), before uint64) error {
	for end := time.Now().Add(childTimeout); time.Now().Before(end); {
		if n, err := count(); err != nil || n > before {
			return err
		}
		if err := m.wait(ctx, 2*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// packetsOf returns a function that counts the packets of a source or sink.
func packetsOf(counter *child) func() (uint64, error) {
	return func() (uint64, error) {
		c, err := counter.counters()
		return c.Packets, err
	}
}

// answersOf returns a function that counts the answers that a source has received.
func answersOf(source *child) func() (uint64, error) {
	return func() (uint64, error) {
		c, err := source.counters()
		return c.Answered, err
	}
}

// A gauge selects a counter of the sinks.
type gauge func(*instant) uint64

// bytesAt selects the TCP bytes that have arrived at an end.
func bytesAt(end int) gauge {
	return func(i *instant) uint64 { return i.sinks[end].Bytes }
}

// awaitArrival waits until a counter of the sinks is higher than it was before.
func (m *measurement) awaitArrival(ctx context.Context, count gauge, before instant) error {
	return m.awaitMore(ctx, func() (uint64, error) {
		now, err := m.sinks()
		return count(&now), err
	}, count(&before))
}

// warmUp waits until the traffic is steady. On a slow line TCP's slow start overflows the queue, and
// the receiver gets the data behind the losses in a burst, some round trips later. A window that began
// before the burst would count more than the line has carried in it.
func (m *measurement) warmUp(ctx context.Context) error {
	const roundTrips, longest = 4, 4 * time.Second
	if err := m.wait(ctx, m.warmup); err != nil || !m.plane.setup.isLimited() {
		return err
	}
	asked := time.Now()
	if _, err := m.sinks(); err != nil { // a peer's answer crosses the loaded link
		return err
	}
	line := m.plane.setup.line
	return m.wait(ctx, min(roundTrips*max(time.Since(asked), line.Queue+2*line.Delay), longest))
}

// observe waits for the warm-up and the window, and returns the counters of the
// window. If count has not grown in the window, the window lasts until it does.
func (m *measurement) observe(ctx context.Context, count gauge) (w window, err error) {
	if err = m.warmUp(ctx); err != nil {
		return w, err
	}
	if w.from, err = m.instant(); err != nil {
		return w, err
	}
	last := w.from
	for done := time.Duration(0); done < m.window; {
		step := min(m.interval, m.window-done)
		if err = m.wait(ctx, step); err != nil {
			return w, err
		}
		// Only the last reading includes the plane's processes: answering takes
		// CPU time.
		var now instant
		if done+step >= m.window {
			now, err = m.instant()
			w.to = now
		} else {
			now, err = m.sinks()
		}
		if err != nil {
			return w, err
		}
		w.readings = append(w.readings, last)
		if m.progress != nil {
			part := window{from: last, to: now}
			bytes := (part.gbits(0) + part.gbits(1)) * 1e9 / 8 * part.seconds() // each end has its own clock
			m.progress(last.at-w.from.at, now.at-w.from.at, uint64(math.Round(bytes)), now.packets()-last.packets())
		}
		last = now
		done += step
	}
	if count(&w.to) == count(&w.from) {
		if err = m.awaitArrival(ctx, count, w.from); err != nil {
			return w, err
		}
		w.to, err = m.instant()
	}
	w.readings = append(w.readings, w.to)
	m.observed = &w
	return w, err
}

// sinks returns an instant with the counters of the sinks only.
func (m *measurement) sinks() (i instant, err error) {
	for k, sink := range []*child{cmp.Or(m.receiver, m.plane.ends[0].sink), m.plane.ends[1].sink} {
		if sink != nil {
			if i.sinks[k], err = sink.counters(); err != nil {
				return i, err
			}
		}
	}
	for _, member := range m.members {
		c, err := member.counters()
		if err != nil {
			return i, err
		}
		i.sinks[1].Packets += c.Packets
		i.sinks[1].Corrupt += c.Corrupt
	}
	if i.at = i.sinks[1].Clock; m.receiver != nil {
		i.at = i.sinks[0].Clock
	}
	return i, nil
}

// wait waits for d. It returns early, with the cause, if ctx or the plane ends.
func (m *measurement) wait(ctx context.Context, d time.Duration) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.plane.lost, cancel)()
	if sleep(ctx, d) != nil {
		return m.plane.cause(ctx)
	}
	return nil
}

// sleep waits for d. If ctx ends first, it returns the cause.
func sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-timer.C:
		return nil
	}
}

// source starts a traffic source at an end, which sends to the other end.
func (m *measurement) source(end int, spec traffic.Spec) (*child, error) {
	p := m.plane
	spec = p.reach(1-end, spec)
	return p.startAt(p.ends[end], childSpec{Source: &spec, Library: p.library})
}

// An IntegrityError reports received data that differs from the data sent.
type IntegrityError struct{ Bytes uint64 }

func (e *IntegrityError) Error() string {
	return fmt.Sprintf("%d received bytes differ from those sent", e.Bytes)
}

func (i *instant) corruption(before instant) error {
	wrong := i.sinks[0].Corrupt + i.sinks[1].Corrupt - before.sinks[0].Corrupt - before.sinks[1].Corrupt
	if wrong > 0 {
		return &IntegrityError{wrong}
	}
	return nil
}

func (u *usage) add(o usage) {
	u.cpu += o.cpu
	u.calls += o.calls
	u.moved += o.moved
	u.octets += o.octets
}

func (u usage) since(o usage) usage {
	return usage{cpu: u.cpu - o.cpu, calls: u.calls - o.calls, moved: u.moved - o.moved, octets: u.octets - o.octets}
}
