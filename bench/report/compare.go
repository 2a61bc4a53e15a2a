package report

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"

	"github.com/aclements/go-moremath/mathx"
)

// A Comparison compares a run with an older one.
type Comparison struct {
	Old, New *Report
	// Differences lists the settings and properties of the machine that differ. If
	// there are any, only ratios within a run are comparable.
	Differences []string
	Changes     []Change
	// Missing lists the results that only one of the runs has.
	Missing []string

	unmeasured []string // main results for which both runs have tried, and only one has a value
}

// A Change is the difference of one figure between two runs.
type Change struct {
	Benchmark *Benchmark // of the new run
	Subject   string
	Metric    *Metric
	// Baseline is empty if the figure is a metric's value. Otherwise the figure is
	// the ratio to this subject, calculated for each round.
	Baseline string
	Old, New Spread
	// P is the probability of such a difference by chance alone.
	P float64
}

// Significant reports whether the difference is larger than chance explains.
func (c *Change) Significant() bool { return c.P < Alpha }

// Verdict returns "better" or "worse", "changed" for metrics without a direction,
// and "~" for differences that are not significant.
func (c *Change) Verdict() string {
	switch higher := c.New.Median > c.Old.Median; {
	case !c.Significant() || c.New.Median == c.Old.Median:
		return "~"
	case c.Metric.Better == Informative:
		return "changed"
	case higher == (c.Metric.Better == HigherIsBetter):
		return "better"
	default:
		return "worse"
	}
}

// Delta returns the difference as a share of the old median; ok is false if that is
// 0.
func (c *Change) Delta() (share float64, ok bool) {
	if c.Old.Median == 0 {
		return 0, false
	}
	return c.New.Median/c.Old.Median - 1, true
}

// Compare compares two valid runs: all metrics of the benchmarks that both contain,
// and the ratios to baselines, which do not depend on the
// machine's speed. It leaves out the ratios of baselines to each other.
func Compare(was, now *Report) *Comparison {
	c := &Comparison{Old: was, New: now, Differences: differences(was, now)}
	before := make(map[string]*Benchmark, len(was.Benchmarks))
	for i := range was.Benchmarks {
		before[was.Benchmarks[i].Key()] = &was.Benchmarks[i]
	}
	for i := range now.Benchmarks {
		b := &now.Benchmarks[i]
		old := before[b.Key()]
		delete(before, b.Key())
		if old == nil {
			c.Missing = append(c.Missing, b.Key()+" is new")
			continue
		}
		c.benchmark(old, b)
	}
	for i := range was.Benchmarks {
		if key := was.Benchmarks[i].Key(); before[key] != nil {
			c.Missing = append(c.Missing, key+" is missing in the new run")
		}
	}
	return c
}

func (c *Comparison) benchmark(was, b *Benchmark) {
	for i := range b.Results {
		res := &b.Results[i]
		old := was.result(res.Subject)
		if old == nil {
			c.Missing = append(c.Missing, b.Key()+" on "+res.Subject+" is new")
			continue
		}
		for j := range b.Metrics {
			m := &b.Metrics[j]
			then, _ := old.values(m.Name)
			now, _ := res.values(m.Name)
			c.add(Change{Benchmark: b, Subject: res.Subject, Metric: m}, then, now)
		}
		if c.New.subject(res.Subject).Baseline {
			continue
		}
		for _, m := range c.New.mainMetrics(b) {
			for _, base := range c.New.Subjects {
				if base.Baseline {
					c.add(Change{Benchmark: b, Subject: res.Subject, Metric: m, Baseline: base.Name},
						old.ratios(was.result(base.Name), m.Name), res.ratios(b.result(base.Name), m.Name))
				}
			}
		}
	}
	for _, old := range was.Results {
		if b.result(old.Subject) == nil {
			c.Missing = append(c.Missing, b.Key()+" on "+old.Subject+" is missing in the new run")
		}
	}
}

func (c *Comparison) add(change Change, then, now []float64) {
	if len(then) == 0 || len(now) == 0 {
		if len(then)+len(now) > 0 && change.Baseline == "" && c.isMain(&change) && !change.isFixedRateCost() {
			c.unmeasured = append(c.unmeasured, fmt.Sprintf("%s: %s: cannot judge %s: only one of the runs has a value",
				c.New.title(change.Benchmark, ""), c.New.subject(change.Subject).label(), change.Metric.label()))
		}
		return
	}
	change.Old, change.New = Summarise(then), Summarise(now)
	change.P = significance(then, now, change.Metric.Exact)
	c.Changes = append(c.Changes, change)
}

// differences lists what makes absolute figures of two runs incomparable.
func differences(was, now *Report) []string {
	var out []string
	check := func(what string, a, b any) {
		if x, y := fmt.Sprint(a), fmt.Sprint(b); x != y {
			out = append(out, fmt.Sprintf("%s: %s, was %s", what, y, x))
		}
	}
	check("CPU", was.Machine.CPU, now.Machine.CPU)
	check("cores", was.Machine.Cores, now.Machine.Cores)
	check("kernel", was.Machine.Kernel, now.Machine.Kernel)
	check("governor", was.Machine.Governor, now.Machine.Governor)
	check("virtualisation", was.Machine.Virtualization, now.Machine.Virtualization)
	check("Go", was.Machine.Go, now.Machine.Go)
	check("peer", was.Peer.summary(), now.Peer.summary())
	check("MTU", was.Settings.MTU, now.Settings.MTU)
	check("underlay", was.Settings.Underlay, now.Settings.Underlay)
	check("link", cmp.Or(was.Settings.Link, "veth"), cmp.Or(now.Settings.Link, "veth"))
	check("impairment", was.Settings.Impairment, now.Settings.Impairment)
	check("receive buffer", was.Settings.ReceiveBuffer, now.Settings.ReceiveBuffer)
	check("congestion control", was.Settings.Congestion, now.Settings.Congestion)
	check("offloads", was.Settings.Offloads, now.Settings.Offloads)
	check("traffic", was.Settings.Generator, now.Settings.Generator)
	check("every byte checked", was.Settings.Integrity, now.Settings.Integrity)
	check("window", was.Settings.WindowSeconds, now.Settings.WindowSeconds)
	return out
}

// summary names a machine, which may be nil.
func (m *Machine) summary() string {
	if m == nil {
		return "none"
	}
	return m.CPU + ", " + plural(m.Cores, "core")
}

// Losses describes each main result of ovnd's that is significantly worse by more than a share of its old value, and each
// that the runs cannot judge. Where both runs have a baseline, only the ratios count, since they do not depend on the machine's speed.
func (c *Comparison) Losses(share float64) []string {
	losses, judged := slices.Clone(c.unmeasured), 0
	for i := range c.Changes {
		change := &c.Changes[i]
		hasRatio := change.Baseline == "" && slices.ContainsFunc(c.Changes, func(o Change) bool {
			return o.Baseline != "" && o.Metric == change.Metric && o.Benchmark == change.Benchmark && o.Subject == change.Subject
		})
		if hasRatio || !c.isMain(change) || change.isFixedRateCost() && !change.Significant() {
			continue
		}
		judged++
		if remark, fails := change.judge(share); fails {
			row := c.row(change)
			losses = append(losses, fmt.Sprintf("%s: %s: %s %s%s", c.New.title(change.Benchmark, ""), row[0], row[1], row[4], remark))
		}
	}
	switch {
	case c.New.Run.Interrupted:
		losses = append(losses, "cannot judge an interrupted run: repeat it")
	case judged+len(losses) == 0:
		losses = append(losses, "cannot judge: the two reports have no result of ovnd in common: repeat the older report's command")
	}
	return losses
}

// isMain reports whether a figure is a main result of ovnd's.
func (c *Comparison) isMain(change *Change) bool {
	return c.New.subject(change.Subject).Kind == KindOvnd && change.Metric.Better != Informative &&
		slices.Contains(c.New.mainMetrics(change.Benchmark), change.Metric)
}

// isFixedRateCost reports whether a main figure is the CPU time or delay of a test with a fixed rate. These vary much on
// shared runners, so only a significant loss fails a gate.
func (c *Change) isFixedRateCost() bool { return !slices.Contains(c.Benchmark.compared(), c.Metric) }

// judge reports whether the change fails a gate for losses above a share, with a remark if it is not a proven loss.
func (c *Change) judge(share float64) (remark string, fails bool) {
	if c.hasTooFewRounds() {
		return fmt.Sprintf(": cannot judge %s against %d: give both runs --rounds %d or more", plural(c.New.N, "round"), c.Old.N, fewestRounds), true
	}
	delta, ok := c.Delta()
	isLoss := c.Metric.beats(c.Old.Median, c.New.Median) && (!ok || math.Abs(delta) > share)
	if c.Significant() {
		return "", isLoss
	}
	// Among few rounds one outlier makes any loss insignificant. A factor of two must not pass for that reason.
	return ": cannot judge, because the rounds differ too much: give both runs more --rounds", isLoss && (delta <= -0.5 || delta >= 1)
}

// hasTooFewRounds reports whether even the largest difference would not be significant. Of all orders
// of the old and the new values, two have all old ones on one side: their share is the test's lowest p.
func (c *Change) hasTooFewRounds() bool {
	return !c.Significant() && !c.Metric.Exact && 2/mathx.Choose(c.Old.N+c.New.N, c.Old.N) >= Alpha
}

// WriteTable writes the comparison as text for a terminal.
func (c *Comparison) WriteTable(w io.Writer) error {
	var out bytes.Buffer
	fmt.Fprintf(&out, "old: %s, %s\nnew: %s, %s\n",
		c.Old.Run.program(), c.Old.Run.Started.UTC().Format("2006-01-02 15:04 UTC"),
		c.New.Run.program(), c.New.Run.Started.UTC().Format("2006-01-02 15:04 UTC"))
	for _, part := range c.tables() {
		fmt.Fprintf(&out, "\n%s\n", part.title)
		writeCells(&out, part.rows)
	}
	out.WriteByte('\n')
	writeWrapped(&out, "", c.summary())
	for _, s := range c.Differences {
		writeWrapped(&out, "! not the same ", s)
	}
	for _, s := range c.Missing {
		writeWrapped(&out, "! ", s)
	}
	_, err := w.Write(out.Bytes())
	return err
}

// shows reports whether tables contain the figure: it has changed, or it is a main metric.
func (c *Comparison) shows(change *Change) bool {
	return change.Verdict() != "~" || change.Baseline == "" && slices.Contains(c.New.mainMetrics(change.Benchmark), change.Metric)
}

// tables returns one table for each benchmark.
func (c *Comparison) tables() []table {
	var out []table
	for i := 0; i < len(c.Changes); {
		b := c.Changes[i].Benchmark
		rows := [][]string{{"subject", "metric", "old", "new", "delta", "p", "verdict"}}
		for ; i < len(c.Changes) && c.Changes[i].Benchmark == b; i++ {
			if c.shows(&c.Changes[i]) {
				rows = append(rows, c.row(&c.Changes[i]))
			}
		}
		out = append(out, table{title: c.New.title(b, ""), rows: rows})
	}
	return out
}

func (c *Comparison) row(change *Change) []string {
	metric, factor := change.Metric.inUnitFor(change.Old.Median, change.New.Median)
	what := metric.label()
	if change.Baseline != "" {
		what, factor = change.Metric.label()+" × "+c.New.subject(change.Baseline).label(), 1
	}
	delta := none
	if share, ok := change.Delta(); ok {
		delta = fmt.Sprintf("%+.1f%%", 100*share)
	}
	p := fmt.Sprintf("%.3f", change.P)
	if change.Metric.Exact {
		p = "exact"
	}
	return []string{
		c.New.subject(change.Subject).label(), what,
		cell(change.Old.times(factor), change.Metric.Exact), cell(change.New.times(factor), change.Metric.Exact), delta, p, change.Verdict(),
	}
}

// summary returns a sentence with the number of each verdict.
func (c *Comparison) summary() string {
	counts := make(map[string]int)
	for i := range c.Changes {
		counts[c.Changes[i].Verdict()]++
	}
	parts := make([]string, 0, 4)
	for _, v := range []string{"better", "worse", "changed"} {
		if n := counts[v]; n > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", n, v))
		}
	}
	if len(parts) == 0 {
		parts = append(parts, "no significant changes")
	}
	text := fmt.Sprintf("Of %s: %s.", plural(len(c.Changes), "figure"), strings.Join(parts, ", "))
	if n := float64(len(c.Changes)) * Alpha; n >= 1 {
		text += fmt.Sprintf(" About %.0f would appear changed by chance alone (Mann–Whitney, p < %g).", n, Alpha)
	}
	if slices.ContainsFunc(c.Changes, func(c Change) bool { return c.hasTooFewRounds() }) {
		text += fmt.Sprintf(" Some have too few rounds to show any change: give both runs --rounds %d or more.", fewestRounds)
	}
	text += " The table shows the significant changes, and the main metrics of each benchmark."
	if slices.ContainsFunc(c.Changes, func(o Change) bool { return c.shows(&o) && (o.Old.isVague() || o.New.isVague()) }) {
		text += " " + unknownReason + "."
	}
	return text
}
