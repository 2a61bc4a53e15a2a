package report

import (
	"fmt"
	"math"
	"slices"

	"github.com/aclements/go-moremath/stats"
	"golang.org/x/perf/benchmath"
)

// Alpha is the significance level: a difference counts if its probability by chance
// alone is lower.
const Alpha = 0.05

// noisyAbove is the margin above which a value is called noisy.
const noisyAbove = 0.2

// A Spread describes the values of several rounds.
type Spread struct {
	N      int     `json:"n"` // rounds
	Median float64 `json:"median"`
	Min    float64 `json:"min"`
	Max    float64 `json:"max"`
	Q1     float64 `json:"q1"` // quartiles: half of the values are between them
	Q3     float64 `json:"q3"`
	// Low and High are the 95 % confidence interval of the mean, by Student's t distribution; for a ratio, of the
	// geometric mean. With one round both are its value.
	Low  float64 `json:"low"`
	High float64 `json:"high"`
}

// Summarise returns the spread of values, which it does not change. Without values
// the spread's N is 0.
func Summarise(values []float64) Spread {
	if len(values) == 0 {
		return Spread{}
	}
	v := slices.Sorted(slices.Values(values))
	s := Spread{
		N: len(v), Median: quantile(v, 0.5), Min: v[0], Max: v[len(v)-1],
		Q1: quantile(v, 0.25), Q3: quantile(v, 0.75),
	}
	s.setInterval(confidence(v))
	return s
}

func confidence(values []float64) (low, high float64) {
	_, low, high = stats.MeanCI(values, 1-Alpha)
	return low, high
}

// setInterval takes the range in place of an interval that is not finite.
func (s *Spread) setInterval(low, high float64) {
	if s.Low, s.High = low, high; s.Min == s.Max || math.IsNaN(high-low) || math.IsInf(high-low, 0) {
		s.Low, s.High = s.Min, s.Max
	}
}

// quantile interpolates between the two nearest values of sorted (definition 7 of
// Hyndman and Fan, Sample Quantiles in Statistical Packages, 1996).
func quantile(sorted []float64, q float64) float64 {
	at := q * float64(len(sorted)-1)
	lo := int(at)
	hi := min(lo+1, len(sorted)-1)
	part := at - float64(lo)
	return sorted[lo]*(1-part) + sorted[hi]*part
}

// Relative returns the range as a share of the median; 0 if the median is 0.
func (s Spread) Relative() float64 {
	if s.Median == 0 {
		return 0
	}
	return (s.Max - s.Min) / math.Abs(s.Median)
}

// margin returns the share of the median by which the confidence interval reaches beyond it; 0 if the median is 0.
func (s Spread) margin() float64 {
	if s.Median == 0 {
		return 0
	}
	return max(s.High-s.Median, s.Median-s.Low) / math.Abs(s.Median)
}

// times returns the spread in another unit.
func (s Spread) times(f float64) Spread {
	return Spread{s.N, s.Median * f, s.Min * f, s.Max * f, s.Q1 * f, s.Q3 * f, s.Low * f, s.High * f}
}

// Noisy reports whether the confidence interval is so wide that the median says little.
func (s Spread) Noisy() bool { return s.margin() > noisyAbove }

// A Ratio compares a subject with a baseline: the spread of the rounds' ratios.
type Ratio struct {
	Spread
	// P is how likely ratios that differ at least this much from 1 are if the subjects are equal:
	// paired t-test of the logarithms, two-sided. It is 1 with fewer than four rounds.
	P float64 `json:"p"`
}

// Significant reports whether the difference is larger than chance explains.
func (r Ratio) Significant() bool { return r.P < Alpha }

// values returns the values of one metric, and the rounds that have them.
func (res *Result) values(metric string) (values []float64, rounds []int) {
	if res == nil {
		return nil, nil
	}
	for _, round := range res.Rounds {
		if v, ok := round.Values[metric]; ok {
			values, rounds = append(values, v), append(rounds, round.Round)
		}
	}
	return values, rounds
}

// spread summarises one metric; its N is 0 if the metric was not measured.
func (res *Result) spread(metric string) Spread {
	values, _ := res.values(metric)
	return Summarise(values)
}

// ratios returns the metric's ratio to base for each round that both have. It skips
// rounds in which the value of base is about 0.
func (res *Result) ratios(base *Result, metric string) []float64 {
	values, rounds := res.values(metric)
	baseValues, baseRounds := base.values(metric)
	var out []float64
	for i, round := range rounds {
		j, ok := slices.BinarySearch(baseRounds, round)
		if !ok || baseValues[j] == 0 {
			continue
		}
		if q := values[i] / baseValues[j]; !math.IsInf(q, 0) {
			out = append(out, q)
		}
	}
	return out
}

// ratio compares a metric with that of base; ok is false if no round has both.
func (res *Result) ratio(base *Result, m *Metric) (ratio Ratio, ok bool) {
	ratios := res.ratios(base, m.Name)
	if len(ratios) == 0 {
		return ratio, false
	}
	ratio = pair(ratios)
	if m.Exact {
		a, _ := res.values(m.Name)
		b, _ := base.values(m.Name)
		ratio.P = significance(a, b, true)
	}
	return ratio, true
}

// pair tests whether the ratios of paired rounds differ from 1. What slows both subjects in a round cancels out.
func pair(ratios []float64) Ratio {
	r := Ratio{Spread: Summarise(ratios), P: 1}
	sample, equal := stats.Sample{Xs: slices.Clone(ratios)}, 1.0
	if r.Min > 0 { // so that half as fast counts as much as twice as fast
		for i, q := range ratios {
			sample.Xs[i] = math.Log(q)
		}
		low, high := confidence(sample.Xs)
		r.setInterval(math.Exp(low), math.Exp(high))
		equal = 0
	}
	switch test, err := stats.OneSampleTTest(sample, equal, stats.LocationDiffers); {
	case r.N < fewestRounds:
	case r.Min == r.Max && r.Min != 1:
		r.P = 0
	case err == nil && !math.IsNaN(test.P):
		r.P = test.P
	}
	return r
}

// significance returns the probability of two samples that are not paired and differ this much by
// chance alone: Mann–Whitney U test. For exact values it is 0 or 1.
func significance(a, b []float64, exact bool) float64 {
	if exact {
		if slices.Equal(slices.Compact(slices.Sorted(slices.Values(a))), slices.Compact(slices.Sorted(slices.Values(b)))) {
			return 1
		}
		return 0
	}
	thresholds := benchmath.Thresholds{CompareAlpha: Alpha}
	// NewSample sorts its argument.
	p := benchmath.AssumeNothing.Compare(
		benchmath.NewSample(slices.Clone(a), &thresholds), benchmath.NewSample(slices.Clone(b), &thresholds)).P
	return min(p, 1)
}

// fewestRounds is the number of rounds below which no difference is called significant.
const fewestRounds = 4

// summarise calculates all summaries and ratios.
func (r *Report) summarise() {
	for i := range r.Benchmarks {
		b := &r.Benchmarks[i]
		for j := range b.Results {
			res := &b.Results[j]
			res.Summary = make(map[string]Spread)
			for _, m := range b.Metrics {
				if s := res.spread(m.Name); s.N > 0 {
					res.Summary[m.Name] = s
				}
			}
			res.Ratios, res.MetricRatios = r.ratios(b, res, &b.Metrics[0]), make(map[string]map[string]Ratio)
			for _, m := range b.compared()[1:] {
				if ratios := r.ratios(b, res, m); len(ratios) > 0 {
					res.MetricRatios[m.Name] = ratios
				}
			}
		}
	}
}

// ratios returns a metric's ratios to the baselines other than the subject itself.
func (r *Report) ratios(b *Benchmark, res *Result, m *Metric) map[string]Ratio {
	out := make(map[string]Ratio)
	for _, base := range r.Subjects {
		if !base.Baseline || base.Name == res.Subject {
			continue
		}
		if ratio, ok := res.ratio(b.result(base.Name), m); ok {
			out[base.Name] = ratio
		}
	}
	return out
}

// Warnings returns the reasons to doubt the results: an interrupted run, a machine
// that was not idle, too few rounds, failures, and noisy main metrics.
func (r *Report) Warnings() []string {
	all := make([]column, len(r.Benchmarks))
	for i := range r.Benchmarks {
		b := &r.Benchmarks[i]
		all[i] = column{b, r.mainMetrics(b)[0]}
	}
	return r.warnings(all)
}

// A column is one metric of one benchmark.
type column struct {
	benchmark *Benchmark
	metric    *Metric
}

// warnings returns the reasons to doubt the whole run, or these columns.
func (r *Report) warnings(columns []column) []string {
	var out []string
	if r.Run.Interrupted {
		out = append(out, "the run was interrupted: later rounds are missing")
	}
	for i, m := range []*Machine{&r.Machine, r.Peer} {
		if m != nil && m.LoadBefore > float64(m.Cores)/2 {
			out = append(out, fmt.Sprintf("the %s was not idle: load %.1f on %d cores at the start", []string{"machine", "peer"}[i], m.LoadBefore, m.Cores))
		}
	}
	if n := r.Settings.Rounds; n > 0 && n < fewestRounds {
		out = append(out, fmt.Sprintf("%s: significance needs at least %d", plural(n, "round"), fewestRounds))
	}
	for i, c := range columns {
		if i == 0 || c.benchmark != columns[i-1].benchmark {
			out = append(out, r.failures(c.benchmark)...)
		}
	}
	if noise := r.noise(columns); noise != "" {
		out = append(out, noise)
	}
	return out
}

// failures returns a line for each round in which a subject has no values.
func (r *Report) failures(b *Benchmark) (out []string) {
	for _, res := range b.Results {
		for _, round := range res.Rounds {
			if round.Failed != "" {
				out = append(out, fmt.Sprintf("%s: %s failed in round %d: %s", r.title(b, ""), r.subject(res.Subject).label(), round.Round+1, round.Failed))
			}
		}
	}
	return out
}

// noise returns a sentence with the number of noisy medians and the worst
// one, or "" if none is noisy. Tables mark the other noisy values.
func (r *Report) noise(columns []column) string {
	noisy, all, worst, where := 0, 0, 0.0, ""
	for _, c := range columns {
		b, m := c.benchmark, c.metric
		for j := range b.Results {
			res := &b.Results[j]
			s := res.spread(m.Name)
			if m.Exact || s.N < fewestRounds {
				continue
			}
			all++
			if s.Noisy() {
				noisy++
			}
			if s.margin() > worst {
				worst, where = s.margin(), fmt.Sprintf("%s in %q", r.subject(res.Subject).label(), r.title(b, ""))
			}
		}
	}
	if noisy == 0 {
		return ""
	}
	return fmt.Sprintf("noisy: %d of %s are uncertain by more than %.0f %%, most of all %s: %.0f %%",
		noisy, plural(all, "median"), 100*noisyAbove, where, 100*worst)
}
