package report

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
)

// Names that package bench gives to subjects and metrics, and on which the answer depends.
const (
	plainSubject  = "ovnd"
	aesSubject    = "ovnd-aes-256-gcm"
	chachaSubject = "ovnd-chacha20-poly1305"
	hostCPU       = "cpu_host"
	ownCPU        = "cpu"
)

// headline returns the benchmark that sums a run up, or nil.
func (r *Report) headline() *Benchmark {
	if len(r.Benchmarks) == 0 {
		return nil
	}
	return cmp.Or(r.named("tcp1"), r.named("outbound"), &r.Benchmarks[0])
}

// named returns the first benchmark with a name, or nil.
func (r *Report) named(name string) *Benchmark {
	if i := slices.IndexFunc(r.Benchmarks, func(b Benchmark) bool { return b.Name == name }); i >= 0 {
		return &r.Benchmarks[i]
	}
	return nil
}

// reverse returns the benchmark with the other direction of b, or nil.
func (r *Report) reverse(b *Benchmark) *Benchmark { return r.named(b.Name + "-reverse") }

// answer returns the sentences with which a run of packets or paths ends: the cost of a packet and of encryption, the
// faster cipher, and the distance to the kernel.
func (r *Report) answer() []string {
	b := r.headline()
	if b == nil || b.Group != "path" && b.Group != "encap" {
		return nil
	}
	sentences := []string{r.packetCost(b), r.encryptionCost(b), r.fasterCipher(b), r.distanceToKernel(b)}
	if back := r.reverse(b); back != nil {
		sentences = append(sentences, r.distanceToKernel(back))
	}
	return slices.DeleteFunc(sentences, func(s string) bool { return s == "" })
}

func (r *Report) packetCost(b *Benchmark) string {
	const tcpHeaders = 52 // IPv4, and TCP with timestamps
	metric, whose := hostCPU, "with the kernel's and the traffic's"
	if b.hostCPUIndex() < 0 {
		metric, whose = ownCPU, "in the subject's own processes"
	}
	text := "A full-size packet of a TCP flow takes this CPU time at both ends, " + whose + ": "
	cost := func(s *Subject) float64 { // s/GB is ns/B
		return b.knownMedian(s, metric) * float64(max(s.MTU-tcpHeaders, 0))
	}
	switch in := r.named("inbound"); {
	case b.Name == "outbound" && in != nil:
		text = "To send and to receive a full-size packet takes this CPU time, without system calls: "
		cost = func(s *Subject) float64 {
			return b.knownMedian(s, b.Metrics[0].Name) + in.knownMedian(s, in.Metrics[0].Name)
		}
	case b.Name != "tcp1":
		return ""
	}
	var parts []string
	for i := range r.Subjects {
		if ns := cost(&r.Subjects[i]); ns > 0 {
			amount := number(ns) + " ns"
			if ns >= 1e4 {
				amount = number(ns/1e3) + " µs"
			}
			parts = append(parts, fmt.Sprintf("%s for %s", amount, r.Subjects[i].label()))
		}
	}
	if len(parts) == 0 {
		return ""
	}
	return text + strings.Join(parts, "; ") + "."
}

// knownMedian returns a subject's median, or NaN if it is too uncertain.
func (b *Benchmark) knownMedian(s *Subject, metric string) float64 {
	if spread := b.result(s.Name).spread(metric); !spread.isUnknown() {
		return spread.Median
	}
	return math.NaN()
}

// encryptionCost compares each cipher with plain ovnd. On a full link it adds the CPU time, since only that differs.
func (r *Report) encryptionCost(b *Benchmark) string {
	var parts []string
	m, plain := &b.Metrics[0], b.result(plainSubject)
	for _, cipher := range [][2]string{{"AES-256-GCM", aesSubject}, {"ChaCha20-Poly1305", chachaSubject}} {
		sealed := b.result(cipher[1])
		ratio, ok := sealed.ratio(plain, m)
		if !ok || ratio.isUnknown() {
			continue
		}
		text := fmt.Sprintf("%s has %s × the %s", cipher[0], ratio.withInterval(), m.label())
		if cpu, ok := sealed.ratio(plain, &Metric{Name: ownCPU}); ok && r.isLimited() && !cpu.isUnknown() {
			text += fmt.Sprintf(", and takes %s × the CPU time", cpu.withInterval())
		}
		parts = append(parts, text)
	}
	if len(parts) == 0 {
		return ""
	}
	return fmt.Sprintf("The cost of encryption in %q: compared with plain ovnd, %s.", r.title(b, ""), strings.Join(parts, "; "))
}

// cheaperCipher chooses between two ciphers by their CPU time. On a full link no number of rounds shows a faster one.
func cheaperCipher(names [2]string, results [2]*Result) string {
	const same = "This link does not show a faster cipher"
	for i, name := range names {
		if ratio, ok := results[i].ratio(results[1-i], &Metric{Name: ownCPU}); ok && ratio.Significant() && ratio.Median < 1 {
			return fmt.Sprintf("%s, but %s takes %s × the CPU time of %s.", same, name, ratio.withInterval(), names[1-i])
		}
	}
	return same + `, nor one that takes less CPU time: "ovnd bench encap" compares them.`
}

func (r *Report) fasterCipher(b *Benchmark) string {
	m := &b.Metrics[0]
	names, results := [2]string{"AES-256-GCM", "ChaCha20-Poly1305"}, [2]*Result{b.result(aesSubject), b.result(chachaSubject)}
	ratio, ok := results[0].ratio(results[1], m)
	switch {
	case !ok || m.Better == Informative:
		return ""
	case r.isLimited() && (!ratio.Significant() || math.Abs(ratio.Median-1) < 0.02):
		return cheaperCipher(names, results)
	case !ratio.Significant():
		return fmt.Sprintf("This run cannot tell whether %s or %s is faster: give it more --rounds.", names[0], names[1])
	case !m.beats(ratio.Median, 1):
		slices.Reverse(names[:])
	}
	if ratio.Median < 1 {
		ratio, _ = results[1].ratio(results[0], m)
	}
	text := fmt.Sprintf("%s is the faster cipher here: %s × as fast as %s", names[0], ratio.withInterval(), names[1])
	if b.Name == "outbound" { // the costs before this sentence include receiving
		text += " at sending"
	}
	return text + "."
}

func (r *Report) distanceToKernel(b *Benchmark) string {
	m, ours := &b.Metrics[0], r.best(b)
	if ours == nil || b.Group != "path" {
		return ""
	}
	for _, s := range slices.Backward(r.Subjects) { // VXLAN comes after the bare link
		theirs := b.result(s.Name)
		ratio, ok := ours.ratio(theirs, m)
		if s.Kind != KindKernel || !ok || ratio.isUnknown() {
			continue
		}
		text := fmt.Sprintf("In %q, %s has %s × the %s of %s", r.title(b, ""), r.subject(ours.Subject).label(), ratio.withInterval(), m.label(), s.label())
		if cpu, ok := ours.ratio(theirs, &Metric{Name: hostCPU}); ok && b.hostCPUIndex() >= 0 && !cpu.isUnknown() {
			text += fmt.Sprintf(", and takes %s × its CPU time", cpu.withInterval())
		}
		return text + "."
	}
	return ""
}

// withInterval returns the ratio for a sentence.
func (r Ratio) withInterval() string {
	if r.N < fewestRounds || r.isVague() {
		return "about " + r.median()
	}
	return fmt.Sprintf("%s (%s to %s)", number(r.Median), number(min(r.Low, r.Median)), number(max(r.High, r.Median)))
}
