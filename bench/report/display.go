package report

import (
	"maps"
	"slices"
	"strings"
)

// forDisplay returns a copy of the report for people to read: in units that suit its values, and without
// figures that would mislead. JSON and benchstat keep all values, in fixed units.
func (r *Report) forDisplay() *Report {
	shown := *r
	shown.Notes = slices.Clone(r.Notes)
	shown.Benchmarks = slices.DeleteFunc(slices.Clone(r.Benchmarks), func(b Benchmark) bool { return len(b.Results) == 0 })
	for _, family := range shown.families() {
		medians := mediansByUnit(family) // a column such as "offered" has the unit of its neighbour
		for _, b := range family {
			b.Metrics, b.Results = slices.Clone(b.Metrics), slices.Clone(b.Results)
			shown.dropHostCPU(b)
			if cost := r.fixedRateCost(b); cost != nil {
				cost.Compared = true // for ratios in its table, and a chart
			}
			factors := make(map[string]float64)
			for i, m := range b.Metrics {
				b.Metrics[i], factors[m.Name] = m.inUnitFor(medians[m.Unit]...)
			}
			for i := range b.Results {
				b.Results[i].Rounds = scaled(b.Results[i].Rounds, factors)
			}
		}
	}
	return &shown
}

// dropHostCPU removes the CPU time of whole machines from a benchmark in which it would mislead, and adds a note.
func (r *Report) dropHostCPU(b *Benchmark) {
	i := b.hostCPUIndex()
	if i <= 0 || r.trustsHostCPU(b) {
		return
	}
	note := `the CPU time of whole machines ("host") is left out where `
	if r.saturatesHost(b) {
		note += "all CPUs were busy at a fixed rate: stop other programs, or lower --udp-rate"
	} else {
		note += "the subjects took less than half of it, because it includes all other programs"
	}
	b.Metrics = slices.Delete(b.Metrics, i, i+1)
	if !slices.Contains(r.Notes, note) {
		r.Notes = append(r.Notes, note)
	}
}

// isLimited reports whether the link may have limited the traffic, and not only the CPUs.
func (r *Report) isLimited() bool { return r.Peer != nil || r.Settings.Impairment != "" }

// hostCPUIndex returns the index of the metric hostCPU, or -1.
func (b *Benchmark) hostCPUIndex() int {
	return slices.IndexFunc(b.Metrics, func(m Metric) bool { return m.Name == hostCPU })
}

// trustsHostCPU reports whether the benchmark has the CPU time of whole machines, and it can tell the subjects apart.
func (r *Report) trustsHostCPU(b *Benchmark) bool {
	return b.hostCPUIndex() >= 0 && !r.saturatesHost(b) && (!r.isLimited() || b.explainsHostCPU())
}

// explainsHostCPU reports whether the processes of any subject took half of the machines' CPU time.
func (b *Benchmark) explainsHostCPU() bool {
	return slices.ContainsFunc(b.Results, func(res Result) bool {
		return 2*res.spread(ownCPU).Median > res.spread(hostCPU).Median
	})
}

func mediansByUnit(family []*Benchmark) map[string][]float64 {
	medians := make(map[string][]float64)
	for _, b := range family {
		for _, m := range b.Metrics {
			for _, res := range b.Results {
				medians[m.Unit] = append(medians[m.Unit], res.spread(m.Name).Median)
			}
		}
	}
	return medians
}

// The next unit, by a factor of 1,000.
var (
	smallerUnit = map[string]string{"Gbit/s": "Mbit/s", "Mbit/s": "kbit/s", "kpps": "pps", "ms": "µs"}
	largerUnit  = map[string]string{"µs": "ms"}
)

// inUnitFor returns the metric in another unit if all values are below 1, or all above 1,000, and the factor that converts them.
func (m *Metric) inUnitFor(values ...float64) (converted Metric, factor float64) {
	values = slices.DeleteFunc(slices.Clone(values), func(v float64) bool { return v <= 0 })
	converted, factor = *m, 1
	if len(values) == 0 {
		return converted, factor
	}
	for slices.Max(values)*factor < 1 && smallerUnit[converted.Unit] != "" {
		converted.Unit, factor = smallerUnit[converted.Unit], factor*1e3
	}
	for slices.Min(values)*factor >= 1e3 && largerUnit[converted.Unit] != "" {
		converted.Unit, factor = largerUnit[converted.Unit], factor/1e3
	}
	if factor != 1 && m.Title != "" {
		converted.Title = strings.TrimSpace(strings.TrimSuffix(" "+m.Title, " "+m.Unit) + " " + converted.Unit)
	}
	return converted, factor
}

// scaled returns a copy of rounds, with the values of each metric multiplied by its factor.
func scaled(rounds []Round, factors map[string]float64) []Round {
	rounds = slices.Clone(rounds)
	for i := range rounds {
		round := &rounds[i]
		round.Values, round.Intervals = maps.Clone(round.Values), slices.Clone(round.Intervals)
		for name := range round.Values {
			round.Values[name] *= factors[name]
		}
		for j, in := range round.Intervals {
			round.Intervals[j].Values = make([]float64, len(in.Values))
			for k, v := range in.Values {
				round.Intervals[j].Values[k] = v * factors[in.Metric]
			}
		}
	}
	return rounds
}

// unknown stands for a figure that is too uncertain to mean anything. unknownReason explains it.
const (
	unknown       = "?"
	unknownReason = `"?" replaces an interval of ±100 % or more, and also the median if the rounds differ more than twofold: give more --rounds or a longer --time`
)

// isVague reports whether the confidence interval is too wide to mean anything.
func (s Spread) isVague() bool { return s.margin() >= 1 }

// isUnknown reports whether the median means nothing either. Two rounds that nearly agree have a wide interval too.
func (s Spread) isUnknown() bool { return s.isVague() && s.Max > 2*s.Min }

// median returns the median as text.
func (s Spread) median() string {
	if s.isUnknown() {
		return unknown
	}
	return number(s.Median)
}

// doubts returns the notes and warnings for a view of the report, and explains "?" if the view has a vague figure.
func (r *Report) doubts(hasVague bool) []string {
	lines := slices.Concat(r.Notes, r.Warnings())
	if hasVague {
		lines = append(lines, unknownReason)
	}
	return lines
}

// hasVague reports whether a table leaves out a figure or its interval.
func (r *Report) hasVague() bool {
	return slices.ContainsFunc(r.families(), func(family []*Benchmark) bool {
		return strings.Contains(strings.Join(slices.Concat(r.rows(family)...), ""), unknown)
	})
}
