package report

import (
	"fmt"
	"math"
	"slices"
	"strings"
)

// Names that package bench gives to metrics. Verdicts recognise a kind of test by them, so they apply to saved reports too.
const (
	hostCPU     = "cpu_host"
	ownCPU      = "cpu"
	medianDelay = "p50"
	offeredRate = "offered"
	packetLoss  = "loss"
	sourceRate  = "ceiling"
)

const (
	// sameWithin is the share by which two rates may differ and still count as the same.
	sameWithin = 0.02
	// nearSourceRate is the share of the traffic source's highest rate from which the source counts as the limit.
	nearSourceRate = 0.9
)

// metric returns the metric with a name, or nil.
func (b *Benchmark) metric(name string) *Metric {
	if i := slices.IndexFunc(b.Metrics, func(m Metric) bool { return m.Name == name }); i >= 0 {
		return &b.Metrics[i]
	}
	return nil
}

// hasFixedRate reports whether the first metric is the delivered part of a fixed rate, and so the same for all subjects that keep up.
func (b *Benchmark) hasFixedRate() bool {
	return b.metric(offeredRate) != nil || b.Group == "dns" && b.Name != "most"
}

// fixedRateCost returns the metric that can differ at a fixed rate. It returns nil for other benchmarks.
func (r *Report) fixedRateCost(b *Benchmark) *Metric {
	hasKernel := slices.ContainsFunc(b.Results, func(res Result) bool { return r.subject(res.Subject).Kind == KindKernel })
	switch {
	case !b.hasFixedRate():
		return nil
	case b.metric(medianDelay) != nil:
		return b.metric(medianDelay)
	case hasKernel && r.trustsHostCPU(b): // the kernel has no processes
		return b.metric(hostCPU)
	}
	return b.metric(ownCPU)
}

// mainMetrics returns the metrics by which a benchmark is judged, the most telling one first.
func (r *Report) mainMetrics(b *Benchmark) []*Metric {
	cost := r.fixedRateCost(b)
	if cost == nil {
		return b.compared()
	}
	return append([]*Metric{cost}, slices.DeleteFunc(b.compared(), func(m *Metric) bool { return m == cost })...)
}

// losesPackets reports whether a subject loses so many packets that its rate is not the offered one.
func (res *Result) losesPackets() bool { return res.spread(packetLoss).Median >= 100*sameWithin }

// hasSlowSubject reports whether any subject falls behind the benchmark's fixed rate. It loses packets, or holds the source back.
func (b *Benchmark) hasSlowSubject() bool {
	for i := range b.Results {
		if b.Results[i].losesPackets() || b.ratesDiffer(&b.Results[i], &b.Results[0]) {
			return true
		}
	}
	return false
}

// ratesDiffer reports whether two subjects deliver different parts of a fixed rate. A large difference
// counts without significance, so that a subject which loses packets does not win by its CPU time.
func (b *Benchmark) ratesDiffer(ours, theirs *Result) bool {
	const large = 0.1
	ratio, ok := ours.ratio(theirs, &b.Metrics[0])
	return ok && (ratio.Significant() && !ratio.isNearOne() || math.Abs(ratio.Median-1) >= large)
}

// saturatesHost reports whether all CPUs were busy with every subject at a fixed rate. The host's CPU time is then the same for all.
func (r *Report) saturatesHost(b *Benchmark) bool {
	const busy = 0.95
	cores := r.Machine.Cores
	if r.Peer != nil {
		cores += r.Peer.Cores
	}
	rate := &b.Metrics[0]
	perSecond := map[string]float64{"kpps": 1e3, "pps": 1}[rate.Unit]
	return b.hasFixedRate() && !slices.ContainsFunc(b.Results, func(res Result) bool {
		used := res.spread(hostCPU)
		return used.N > 0 && used.Median/1e6*res.spread(rate.Name).Median*perSecond < busy*float64(cores)
	})
}

func (r Ratio) isNearOne() bool { return math.Abs(r.Median-1) < sameWithin }

// isAtSourceLimit reports whether a loss search has found the traffic source's highest rate, and not the subject's.
func (b *Benchmark) isAtSourceLimit(res *Result) bool {
	source := res.spread(sourceRate)
	return source.N > 0 && res.spread(b.Metrics[0].Name).Median >= nearSourceRate*source.Median
}

// A finding is the ratio of one subject to another in one metric.
type finding struct {
	metric *Metric
	ratio  Ratio
}

// findings compares two results in the metrics that can differ between them, the deciding one first.
// The last one is the CPU time with the name cpu, unless that is empty.
func (b *Benchmark) findings(ours, theirs *Result, cpu string) (out []finding) {
	if b.isAtSourceLimit(ours) && b.isAtSourceLimit(theirs) {
		return nil
	}
	judged := b.compared()
	if b.hasFixedRate() {
		judged = nil
		if b.ratesDiffer(ours, theirs) {
			judged = []*Metric{&b.Metrics[0]}
		}
	}
	if m := b.metric(cpu); m != nil {
		judged = append(judged, m)
	}
	for _, m := range judged {
		if ratio, ok := ours.ratio(theirs, m); ok && m.Better != Informative {
			out = append(out, finding{m, ratio})
		}
	}
	return out
}

// cpuAtFixedRate returns the name cpu if the benchmark has a fixed rate, and otherwise "".
func (b *Benchmark) cpuAtFixedRate(cpu string) string {
	if b.hasFixedRate() {
		return cpu
	}
	return ""
}

// clause returns the finding as a predicate: "has 0.628 (0.603 to 0.669) × the throughput of kernel VXLAN". other may be empty.
func (f finding) clause(other string) string {
	verb, noun := "has", f.metric.noun()
	if strings.HasSuffix(noun, "CPU time") {
		verb = "takes"
	}
	if other != "" {
		noun += " of " + other
	}
	return fmt.Sprintf("%s %s × the %s", verb, f.ratio.withInterval(), noun)
}

// clauses joins the findings that are certain enough. The first one names the other subject.
func clauses(findings []finding, other string) string {
	var parts []string
	for _, f := range findings {
		if !f.ratio.isUnknown() {
			parts, other = append(parts, f.clause(other)), ""
		}
	}
	return strings.Join(parts, ", and ")
}

// nouns name the metrics in sentences, where a unit such as "1/s" says too little.
var nouns = map[string]string{
	"throughput": "throughput", "iperf3": "throughput", "received": "packet rate", "ndr": "rate without loss",
	"opened": "connection rate", "answered": "request rate", "request": "request delay", medianDelay: "median delay",
	"time": "CPU time", ownCPU: "CPU time", hostCPU: "host CPU time",
}

func (m *Metric) noun() string {
	if noun, ok := nouns[m.Name]; ok {
		return noun
	}
	return m.label()
}
