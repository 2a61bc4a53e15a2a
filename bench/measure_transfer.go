package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"time"

	"github.com/ovnd/ovnd/bench/report"
	"github.com/ovnd/ovnd/bench/traffic"
	"github.com/ovnd/ovnd/internal/lab"
)

// Names of the metrics of transfers.
const (
	request     = "request"
	requestP90  = "request_p90"
	requestIdle = "request_idle"
	queueDrops  = "queue_drops"
	overdue     = "overdue"
)

var transferMetrics = []report.Metric{
	{Name: throughput, Unit: "Mbit/s", Better: report.HigherIsBetter},
	{Name: request, Title: "request ms", Unit: "ms", Better: report.LowerIsBetter, Compared: true},
	{Name: requestP90, Title: "p90 ms", Unit: "ms", Better: report.LowerIsBetter},
	{Name: requestIdle, Title: "idle ms", Unit: "ms", Better: report.LowerIsBetter},
	{Name: queueDrops, Title: "queue drops", Unit: "packets", Better: report.Informative},
	{Name: overdue, Title: "overdue %", Unit: "%", Better: report.Informative},
}

const (
	// transferSlack is how much longer than its window a transfer may take, with its last answers.
	transferSlack = time.Minute
	// ratePerCPU is the sum of the rates of the lines that are measured at the same time, for each CPU.
	ratePerCPU = 75 * mbit
	// maxOverdue is the percentage of frames that the line may deliver late or not at all, without a note.
	maxOverdue = 5
	// maxParallel limits the planes that are measured at the same time.
	maxParallel = 16
)

// transfer returns a test with one upload from a to b, or one download, and small requests beside it.
func transfer(download bool) test {
	t := test{name: TestUpload, title: "Upload, with requests beside it", metrics: transferMetrics, dials: true}
	if download {
		t.name, t.title = TestDownload, "Download, with requests beside it"
	}
	t.measure = func(ctx context.Context, m *measurement) (report.Round, error) { return m.transfer(ctx, download) }
	t.together = func(s *setup) int {
		rate := s.line.Up
		if download {
			rate = s.line.Down
		}
		return s.together(rate)
	}
	return t
}

// together returns how many planes can transfer at this rate at the same time, with CPU time to spare.
func (s *setup) together(rate float64) int {
	switch {
	case s.parallel > 0:
		return s.parallel
	case rate == 0:
		return 1
	}
	return min(max(int(ratePerCPU*float64(runtime.GOMAXPROCS(0))/rate), 1), maxParallel)
}

func (m *measurement) transfer(ctx context.Context, download bool) (round report.Round, err error) {
	p := m.plane
	p.restLine() // while the client connects
	spec := traffic.TransferSpec{Spec: p.reach(1, traffic.Spec{}), Download: download, Window: m.window, Interval: m.interval}
	client, err := p.startAt(p.ends[0], childSpec{Transfer: &spec, Library: p.library})
	if err != nil {
		return round, err
	}
	defer client.end()
	defer context.AfterFunc(ctx, client.end)()
	p.startLine(m.round)
	before := p.lineStats(download)
	answer, err := client.ask("do transfer", m.window+transferSlack)
	if err != nil {
		return round, err
	}
	var r traffic.TransferResult
	if err := json.Unmarshal([]byte(answer.Text), &r); err != nil {
		return round, fmt.Errorf("result of the transfer: %w", err)
	}
	if r.Corrupt > 0 {
		return round, &IntegrityError{r.Corrupt}
	}
	round = m.transferRound(r)
	addLineValues(round.Values, before, p.lineStats(download))
	p.restLine()
	_, err = client.stop()
	return round, err
}

func (m *measurement) transferRound(r traffic.TransferResult) report.Round {
	var bytes uint64
	for _, n := range r.Intervals {
		bytes += n
	}
	rates := make([]float64, m.window/m.interval) // without a shorter interval at the end
	for i := range rates {
		rates[i] = perSecond(float64(r.Intervals[i])*8/mbit, m.interval)
	}
	return report.Round{
		Values: map[string]float64{
			throughput: float64(bytes) * 8 / mbit / m.window.Seconds(),
			request:    percentileMS(r.Beside, 50), requestP90: percentileMS(r.Beside, 90), requestIdle: percentileMS(r.Idle, 50),
		},
		Intervals: []report.Intervals{{Metric: throughput, Seconds: m.interval.Seconds(), Values: rates}},
	}
}

// percentileMS returns a percentile of times, which must not be empty, in milliseconds.
func percentileMS(times []time.Duration, percent int) float64 {
	return slices.Sorted(slices.Values(times))[len(times)*percent/100].Seconds() * 1e3
}

// addLineValues adds what the line did to the frames in a transfer's direction.
func addLineValues(values map[string]float64, before, after lab.LinkStats) {
	delivered, overrun := after.Delivered-before.Delivered, after.Overrun-before.Overrun
	if delivered == 0 {
		return // the link is not impaired
	}
	values[queueDrops] = float64(after.QueueFull - before.QueueFull)
	values[overdue] = 100 * float64(after.Overdue-before.Overdue+overrun) / float64(delivered+overrun)
}

// drained waits until the line carries no more data of an earlier measurement.
func (m *measurement) drained(ctx context.Context) error {
	const chatter = 1000 // bytes of keepalives and resets
	p := m.plane
	if p.line == nil {
		return nil
	}
	carried := func() uint64 { return p.lineStats(false).Bytes + p.lineStats(true).Bytes }
	for end := time.Now().Add(transferSlack); time.Now().Before(end); {
		before := carried()
		if err := m.wait(ctx, 2*p.setup.line.Delay+50*time.Millisecond); err != nil {
			return err
		}
		if carried()-before < chatter {
			return nil
		}
	}
	return errors.New("the line still carries data of an earlier measurement")
}
