package report

import (
	"fmt"
	"math"
	"slices"

	"golang.org/x/perf/benchmath"
)

// Alpha is the significance level: a difference counts if its probability by chance
// alone is lower.
const Alpha = 0.05

// noisyAbove is the spread, as a share of the median, above which a value is called
// noisy.
const noisyAbove = 0.25

// A Spread describes the values of several rounds.
type Spread struct {
	N      int     `json:"n"` // rounds
	Median float64 `json:"median"`
	Min    float64 `json:"min"`
	Max    float64 `json:"max"`
	Q1     float64 `json:"q1"` // quartiles: half of the values are between them
	Q3     float64 `json:"q3"`
}

// Summarise returns the spread of values, which it does not change. Without values
// the spread's N is 0.
func Summarise(values []float64) Spread {
	if len(values) == 0 {
		return Spread{}
	}
	v := slices.Sorted(slices.Values(values))
	return Spread{
		N: len(v), Median: quantile(v, 0.5), Min: v[0], Max: v[len(v)-1],
		Q1: quantile(v, 0.25), Q3: quantile(v, 0.75),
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

// Noisy reports whether the values vary so much between rounds that the median says
// little.
func (s Spread) Noisy() bool { return s.Relative() > noisyAbove }

// A Ratio compares a subject with a baseline: the spread of the rounds' ratios.
type Ratio struct {
	Spread
	// P is how likely values that differ at least this much are if both have the
	// same distribution: Mann–Whitney U test, two-sided.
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
	ratio.Spread = Summarise(res.ratios(base, m.Name))
	if ratio.N == 0 {
		return ratio, false
	}
	a, _ := res.values(m.Name)
	b, _ := base.values(m.Name)
	ratio.P = significance(a, b, m.Exact)
	return ratio, true
}

// significance returns the probability of two samples that differ this much by
// chance alone. For exact values it is 0 or 1.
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

// fewestRounds is the number of rounds that the test needs before two samples
// without overlap differ significantly.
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
// that was not idle, too few rounds, failures, and noisy first metrics.
func (r *Report) Warnings() []string {
	var out []string
	if r.Run.Interrupted {
		out = append(out, "the run was interrupted: later rounds are missing")
	}
	if load := r.Machine.LoadBefore; load > float64(r.Machine.Cores)/2 {
		out = append(out, fmt.Sprintf("the machine was not idle: load %.1f on %d cores at the start", load, r.Machine.Cores))
	}
	if n := r.Settings.Rounds; n > 0 && n < fewestRounds {
		out = append(out, fmt.Sprintf("%s: significance needs at least %d", plural(n, "round"), fewestRounds))
	}
	for i := range r.Benchmarks {
		out = append(out, r.failures(&r.Benchmarks[i])...)
	}
	if noise := r.noise(); noise != "" {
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

// noise returns a sentence with the number of noisy first metrics and the worst
// one, or "" if none is noisy. Tables mark the other noisy values.
func (r *Report) noise() string {
	noisy, all, worst, where := 0, 0, 0.0, ""
	for i := range r.Benchmarks {
		b := &r.Benchmarks[i]
		m := &b.Metrics[0]
		for j := range b.Results {
			res := &b.Results[j]
			s := res.spread(m.Name)
			if m.Exact || s.N < 2 {
				continue
			}
			all++
			if s.Noisy() {
				noisy++
			}
			if s.Relative() > worst {
				worst, where = s.Relative(), fmt.Sprintf("%s in %q", r.subject(res.Subject).label(), r.title(b, ""))
			}
		}
	}
	if noisy == 0 {
		return ""
	}
	return fmt.Sprintf("noisy: the rounds of %d of %s differ by more than %.0f %%, most of all %s: %.0f %%",
		noisy, plural(all, "median"), 100*noisyAbove, where, 100*worst)
}
