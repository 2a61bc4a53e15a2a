package report

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
)

// Names that package bench gives to subjects, and on which the answer depends.
const (
	plainSubject  = "ovnd"
	aesSubject    = "ovnd-aes-256-gcm"
	chachaSubject = "ovnd-chacha20-poly1305"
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
// faster cipher, the distance to the kernel, and what qualifies these.
func (r *Report) answer() []string {
	b := r.headline()
	if b == nil || b.Group != "path" && b.Group != "encap" {
		return nil
	}
	sentences := []string{r.packetCost(b), r.encryptionCost(b), r.fasterCipher(b), r.distanceToKernel(b)}
	if back := r.reverse(b); back != nil {
		sentences = append(sentences, r.distanceToKernel(back))
	}
	sentences = append(sentences, r.lostPackets(b), r.sourceLimit(b))
	return slices.DeleteFunc(sentences, func(s string) bool { return s == "" })
}

func (r *Report) packetCost(b *Benchmark) string {
	const tcpHeaders = 52 // IPv4, and TCP with timestamps
	metric, whose := hostCPU, "including the kernel and the traffic generator"
	if b.hostCPUIndex() < 0 {
		metric, whose = ownCPU, "in the subject's own processes"
	}
	text := "A full-size packet of a TCP flow takes this CPU time at both ends, " + whose + ": "
	cost := func(s *Subject) float64 { // s/GB is ns/B
		mtu := min(s.MTU, cmp.Or(r.Settings.MTU, s.MTU)) // a gateway's device has larger packets than the wire
		return b.knownMedian(s, metric) * float64(max(mtu-tcpHeaders, 0))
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
	cpu := b.cpuAtFixedRate(ownCPU)
	if r.isLimited() {
		cpu = ownCPU
	}
	for _, cipher := range [][2]string{{"AES-256-GCM", aesSubject}, {"ChaCha20-Poly1305", chachaSubject}} {
		if text := clauses(b.findings(b.result(cipher[1]), b.result(plainSubject), cpu), ""); text != "" {
			parts = append(parts, cipher[0]+" "+text)
		}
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
	return same + `, nor one that takes less CPU time: "ovnd bench encap" compares the ciphers.`
}

func (r *Report) fasterCipher(b *Benchmark) string {
	cpu := b.cpuAtFixedRate(ownCPU)
	names, results := [2]string{"AES-256-GCM", "ChaCha20-Poly1305"}, [2]*Result{b.result(aesSubject), b.result(chachaSubject)}
	findings := b.findings(results[0], results[1], cpu)
	if len(findings) == 0 {
		return ""
	}
	f := findings[0]
	switch {
	case r.isLimited() && !b.hasFixedRate() && (!f.ratio.Significant() || f.ratio.isNearOne()):
		return cheaperCipher(names, results)
	case !f.ratio.Significant():
		return fmt.Sprintf("This run cannot tell whether %s or %s is faster, by %s: give it more --rounds.", names[0], names[1], f.metric.noun())
	case !f.metric.beats(f.ratio.Median, 1):
		slices.Reverse(names[:])
		f.ratio, _ = results[1].ratio(results[0], f.metric)
	}
	text := fmt.Sprintf("%s is the faster cipher here: it %s", names[0], f.clause(names[1]))
	if b.Name == "outbound" { // the costs before this sentence include receiving
		text += " at sending"
	}
	return text + "."
}

func (r *Report) distanceToKernel(b *Benchmark) string {
	ours := r.kernelRival(b)
	if ours == nil || b.Group != "path" {
		return ""
	}
	for _, s := range slices.Backward(r.Subjects) { // VXLAN comes after the bare link
		if text := clauses(b.findings(ours, b.result(s.Name), hostCPU), s.label()); s.Kind == KindKernel && text != "" {
			return fmt.Sprintf("In %q, %s %s.", r.title(b, ""), r.subject(ours.Subject).label(), text)
		}
	}
	return ""
}

// lostPackets names the subjects that lose packets, because their CPU time and delay count only for the packets that arrived.
func (r *Report) lostPackets(b *Benchmark) string {
	var parts []string
	for _, res := range b.Results {
		if res.losesPackets() {
			parts = append(parts, number(res.spread(packetLoss).Median)+" % for "+r.subject(res.Subject).label())
		}
	}
	if len(parts) == 0 {
		return ""
	}
	return fmt.Sprintf("Packet loss in %q: %s.", r.title(b, ""), strings.Join(parts, "; "))
}

// sourceLimit names the subjects that a loss search cannot compare with each other.
func (r *Report) sourceLimit(b *Benchmark) string {
	var labels []string
	for _, res := range b.Results {
		if b.isAtSourceLimit(&res) {
			labels = append(labels, r.subject(res.Subject).label())
		}
	}
	if len(labels) < 2 {
		return ""
	}
	return fmt.Sprintf("In %q, the traffic source was the limit for these subjects: %s. --test udp compares their CPU time.",
		r.title(b, ""), strings.Join(labels, "; "))
}

// withInterval returns the ratio for a sentence.
func (r Ratio) withInterval() string {
	if r.N < fewestRounds || r.isVague() {
		return "about " + r.median()
	}
	return fmt.Sprintf("%s (%s to %s)", number(r.Median), number(min(r.Low, r.Median)), number(max(r.High, r.Median)))
}
