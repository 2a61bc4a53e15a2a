package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/bench/report"
)

// Names of the metrics of a loss search.
const (
	ndr     = "ndr"
	pdr     = "pdr"
	ceiling = "ceiling"
)

var searchMetrics = []report.Metric{
	{Name: ndr, Title: "NDR kpps", Unit: "kpps", Better: report.HigherIsBetter},
	{Name: pdr, Title: "PDR kpps", Unit: "kpps", Better: report.HigherIsBetter},
	{Name: ceiling, Title: "source's kpps", Unit: "kpps", Better: report.Informative},
}

const (
	// pdrLoss is the loss in percent at the partial drop rate.
	pdrLoss = 0.5
	// topRate is the first rate of a search, in datagrams per second. One thread
	// cannot send that many over sockets.
	topRate = 1_000_000
	// lowRate is the lowest rate that is tried.
	lowRate = 500
	// resolution ends a search: the ratio of the lowest rate that failed to the
	// highest that passed.
	resolution = 1.05
	// maxTrials limits the search for one of the rates, on a machine where losses
	// do not depend on the load.
	maxTrials = 14
)

// search returns a test that finds the highest UDP rates with no loss and with less
// than half a percent, after RFC 2544 §26.1: trials of a fixed length at rates
// chosen by bisection. A length of 0 is a quarter of the window, much less than the 60 s of §24. A trial with a
// small loss is repeated once, because on a shared machine single datagrams are
// also lost for other reasons.
func search(load datagrams, length time.Duration) test {
	t := test{
		name: "loss-search", title: fmt.Sprintf("UDP, highest rate without loss (NDR) and with at most %g %% (PDR)", pdrLoss),
		params: load.params(), varies: "size", metrics: searchMetrics, atSourceLimit: searchAtLimit, direction: toPeer,
		measure: func(ctx context.Context, m *measurement) (report.Round, error) {
			return m.search(ctx, m.plane.ends[1].addr, load, length)
		},
	}
	if t.params["size"] = load.name; length > 0 {
		t.params["trial"] = length.String()
	}
	return t
}

func searchAtLimit(v map[string]float64) bool { return v[pdr] >= nearLimit*v[ceiling] }

// trialLength returns the length of a search's trials. A line's queue takes what exceeds
// its rate, which adds up to 5 % to the result in a trial of twenty times its length.
func trialLength(asked, window, queue time.Duration) time.Duration {
	return cmp.Or(asked, max(window/4, 100*time.Millisecond, 20*queue))
}

func (m *measurement) search(ctx context.Context, to netip.AddrPort, load datagrams, length time.Duration) (round report.Round, err error) {
	p, spec := m.plane, load.spec()
	spec.To, spec.Verify = to, p.setup.verify
	source, err := p.startAt(p.ends[0], childSpec{Trials: &spec})
	if err != nil {
		return round, err
	}
	defer source.end()
	before, err := m.sinks()
	if err != nil {
		return round, err
	}
	length = trialLength(length, m.window, p.setup.line.Queue)
	found, err := searchRates(func(rate float64) (trial, error) { return m.trial(ctx, source, rate, length) })
	if err != nil {
		return round, err
	}
	if found.pdr == 0 {
		return round, errors.New("datagrams are lost even at the lowest rate")
	}
	round.Values = map[string]float64{pdr: found.pdr / 1e3, ceiling: found.ceiling / 1e3}
	if found.ndr > 0 {
		round.Values[ndr] = found.ndr / 1e3
	}
	after, err := m.sinks()
	if err != nil {
		return round, err
	}
	return round, after.corruption(before)
}

// trial sends at one rate for some time, and waits until no more
// datagrams arrive.
func (m *measurement) trial(ctx context.Context, source *child, rate float64, length time.Duration) (t trial, err error) {
	before, err := m.sinks()
	if err != nil {
		return t, err
	}
	defer context.AfterFunc(ctx, source.end)() // a trial may take a minute
	sent, err := source.ask(fmt.Sprintf("do send %g %d", rate, length.Nanoseconds()), length*10+childTimeout)
	if err != nil {
		return t, err
	}
	after, err := m.waitDrained(ctx)
	if err != nil {
		return t, err
	}
	return trial{
		rate: float64(sent.Packets) / (float64(sent.Nanoseconds) / 1e9),
		loss: lost(sent.Packets*uint64(max(len(m.members), 1)), after.packets()-before.packets()),
	}, nil
}

// A trial is the result at one rate.
type trial struct {
	rate float64 // datagrams per second, as actually offered
	loss float64 // percent
}

// rates are the results of a search, in datagrams per second. A rate is 0 if even
// the lowest one failed. ceiling is the highest rate that the source could offer.
type rates struct{ ndr, pdr, ceiling float64 }

// searchRates finds both rates with the same trials. It assumes that less load
// causes less loss.
func searchRates(try func(rate float64) (trial, error)) (found rates, err error) {
	// The higher rate first: its trials also narrow the range of the other.
	none, partial := &bracket{}, &bracket{allowed: pdrLoss}
	brackets := []*bracket{partial, none}
	run := func(rate float64) error {
		for again := range 2 {
			t, err := try(rate)
			if err != nil {
				return err
			}
			found.ceiling = max(found.ceiling, t.rate)
			if again == 0 && t.loss > 0 && t.loss <= 2*pdrLoss {
				continue // try again
			}
			for _, b := range brackets {
				b.learn(t)
			}
			break
		}
		return nil
	}
	if err := run(topRate); err != nil {
		return found, err
	}
	for _, b := range brackets {
		for range maxTrials {
			rate, ok := b.next()
			if !ok {
				break
			}
			if err := run(rate); err != nil {
				return found, err
			}
		}
	}
	found.ndr, found.pdr = none.passed, partial.passed
	return found, nil
}

// A bracket is the range that contains the highest rate with a loss of at most
// allowed percent.
type bracket struct {
	allowed        float64
	passed, failed float64 // highest rate that passed, lowest that failed; 0: none
	through        float64 // received rate at failed
}

// learn narrows the range by the result of a trial. It ignores a result that
// contradicts earlier ones: a higher loss at a lower rate, which the load does not
// explain.
func (b *bracket) learn(t trial) {
	below := b.failed == 0 || t.rate < b.failed
	switch {
	case t.loss <= b.allowed && below:
		b.passed = max(b.passed, t.rate)
	case t.loss > b.allowed && below && t.rate > b.passed:
		b.failed, b.through = t.rate, t.rate*(1-t.loss/100)
	}
}

// next returns the rate to try; ok is false if the range is narrow enough.
func (b *bracket) next() (rate float64, ok bool) {
	switch {
	case b.failed == 0: // the source cannot offer more than the path carries
		return 0, false
	case b.passed == 0:
		rate = min(max(b.through*0.9, b.failed/8), b.failed/2)
		return rate, rate >= lowRate
	}
	return math.Sqrt(b.passed * b.failed), b.failed/b.passed > resolution
}
