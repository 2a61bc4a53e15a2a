package report

import (
	"maps"
	"slices"
	"strings"
	"testing"
)

// The metrics of package bench, as saved reports have them.
var (
	udpMetrics = []Metric{
		{Name: "received", Unit: "kpps", Better: HigherIsBetter},
		{Name: "offered", Title: "offered", Unit: "kpps", Better: Informative},
		{Name: "loss", Title: "loss %", Unit: "%", Better: LowerIsBetter},
		{Name: "cpu", Title: "cpu µs/p", Unit: "µs/p", Better: LowerIsBetter},
		{Name: "cpu_host", Title: "host µs/p", Unit: "µs/p", Better: LowerIsBetter},
	}
	dnsMetrics = []Metric{
		{Name: "answered", Title: "queries/s", Unit: "1/s", Better: HigherIsBetter},
		{Name: "loss", Title: "lost %", Unit: "%", Better: LowerIsBetter},
		{Name: "p50", Title: "p50 µs", Unit: "µs", Better: LowerIsBetter},
	}
	searchMetrics = []Metric{
		{Name: "ndr", Title: "NDR kpps", Unit: "kpps", Better: HigherIsBetter},
		{Name: "ceiling", Title: "source's kpps", Unit: "kpps", Better: Informative},
	}
	transferMetrics = []Metric{
		{Name: "throughput", Unit: "Mbit/s", Better: HigherIsBetter},
		{Name: "request", Title: "request ms", Unit: "ms", Better: LowerIsBetter, Compared: true},
	}
)

// bySubject has the values of a benchmark's metrics, in their order.
type bySubject map[string][]float64

// steadyRun returns a report with one benchmark, such as "path/udp64", whose five rounds are equal.
func steadyRun(key string, metrics []Metric, values bySubject) *Report {
	r := example()
	r.Subjects = append(r.Subjects, Subject{Name: chachaSubject, Kind: KindOvnd}, Subject{Name: "pass-through", Title: "system calls alone", Kind: KindPeer})
	r.Subjects = slices.DeleteFunc(r.Subjects, func(s Subject) bool { return values[s.Name] == nil })
	b := Benchmark{Title: "T", Metrics: metrics}
	b.Group, b.Name, _ = strings.Cut(key, "/")
	for _, subject := range slices.Sorted(maps.Keys(values)) {
		res := Result{Subject: subject}
		for i := range 5 {
			res.Rounds = append(res.Rounds, Round{Round: i, Values: make(map[string]float64)})
			for j, v := range values[subject] {
				res.Rounds[i].Values[metrics[j].Name] = v
			}
		}
		b.Results = append(b.Results, res)
	}
	r.Benchmarks = []Benchmark{b}
	return r
}

// udpRun returns a run at 80 kpps, of which ChaCha20-Poly1305 loses a percentage.
func udpRun(loss float64) *Report {
	return steadyRun("path/udp64", udpMetrics, bySubject{
		"kernel": {80, 80, 0, 0, 5}, plainSubject: {80, 80, 0, 4, 10}, aesSubject: {80, 80, 0, 6, 12},
		chachaSubject: {80 - 0.8*loss, 80, loss, 5, 11},
	})
}

// checkViews checks that each view has its texts, and lacks those that start with "not ".
func checkViews(t *testing.T, r *Report, wants map[string][]string) {
	t.Helper()
	all := views(t, r)
	for name, texts := range wants {
		for _, want := range texts {
			if text, isAbsent := strings.CutPrefix(want, "not "); strings.Contains(all[name], text) == isAbsent {
				t.Errorf("%s: want %q:\n%.3000s", name, want, all[name])
			}
		}
	}
}

func TestFixedRateIsJudgedByCPUTime(t *testing.T) {
	checkViews(t, udpRun(0), map[string][]string{
		"table": {
			"AES-256-GCM takes 1.50 (1.50 to 1.50) × the CPU time;", "not the packet rate", "not loses",
			"ChaCha20-Poly1305 is the faster cipher here: it takes 0.833 (0.833 to 0.833) × the CPU time of AES-256-GCM.",
			"ovnd takes 2.00 (2.00 to 2.00) × the host CPU time of kernel VXLAN.", "T host µs/p ↓ 5.00 10.0", "10.0 2.00",
		},
		"markdown":   {"T: host µs/p | 5.00 | 10.0", "- T: ovnd takes 2.00 (2.00 to 2.00) × the host CPU time", "not No significant difference"},
		"page":       {"host µs/p ↓", "T: host CPU time"},
		"picture":    {"host µs/p, lower is better", "not kpps"},
		"comparison": {"ovnd host µs/p 10.0 10.0"},
	})
}

// The CPU time of a subject that loses packets does not make it the faster one.
func TestSubjectThatFallsBehind(t *testing.T) {
	checkViews(t, udpRun(50), map[string][]string{
		"table": {
			"ChaCha20-Poly1305 has 0.500 (0.500 to 0.500) × the packet rate, and takes 1.25",
			"AES-256-GCM is the faster cipher here: it has 2.00 (2.00 to 2.00) × the packet rate",
			`Packet loss in "T": 50.0 % for ovnd-chacha20-poly1305.`,
		},
		"markdown": {"Packet loss"},
		"picture":  {"host µs/p, lower is better", "kpps, higher is better"},
	})
}

// The kernel has no processes, so without the host's CPU time nothing compares it at a fixed rate.
func TestFixedRateToBusyPeer(t *testing.T) {
	r := steadyRun("path/udp64", udpMetrics, bySubject{"kernel": {80, 80, 0, 0, 30}, plainSubject: {80, 80, 0, 4, 30}})
	r.Peer = &Machine{Cores: 2}
	checkViews(t, r, map[string][]string{
		"table":    {"T cpu µs/p ↓ – 4.00", "not of kernel VXLAN"},
		"markdown": {"cannot be compared with the kernel", "not significant", "not no baseline"},
		"picture":  {"cpu µs/p", "not kernel VXLAN"},
	})
}

func TestDNSIsJudgedByDelay(t *testing.T) {
	checkViews(t, steadyRun("dns/vip", dnsMetrics, bySubject{plainSubject: {1000, 0, 70}}), map[string][]string{
		"picture": {"p50 µs, lower", "not queries/s"}, "page": {"p50 µs ↓"}, "markdown": {"T: p50 µs | 70.0"},
	})
	checkViews(t, steadyRun("dns/vip", dnsMetrics, bySubject{plainSubject: {800, 20, 70}}), map[string][]string{"picture": {"p50 µs", "queries/s"}})
	checkViews(t, steadyRun("dns/most", dnsMetrics, bySubject{plainSubject: {1000, 0, 70}}), map[string][]string{"picture": {"queries/s", "not p50"}})
}

func TestVerdictsNameTheirFigure(t *testing.T) {
	checkViews(t, steadyRun("path/rr-paced", dnsMetrics[2:], bySubject{"kernel": {30}, plainSubject: {150}, aesSubject: {120}, chachaSubject: {240}}), map[string][]string{
		"table": {
			"AES-256-GCM is the faster cipher here: it has 0.500 (0.500 to 0.500) × the median delay of ChaCha20-Poly1305.",
			"ChaCha20-Poly1305 has 1.60 (1.60 to 1.60) × the median delay",
		},
		"markdown": {"T: ovnd has 5.00 (5.00 to 5.00) × the median delay of kernel VXLAN."}, // plain, as VXLAN is
	})
}

// Every subject fills a slow line, so only the delay of the requests differs.
func TestTransferIsJudgedByDelayToo(t *testing.T) {
	r := steadyRun("path/upload", transferMetrics, bySubject{"kernel": {10, 20}, plainSubject: {10, 40}, aesSubject: {10, 60}})
	checkViews(t, r, map[string][]string{
		"table":    {"the throughput, and has 1.50 (1.50 to 1.50) × the request delay"},
		"markdown": {"- T: ovnd has 2.00 (2.00 to 2.00) × the request delay of kernel VXLAN.", "T (throughput of kernel VXLAN)"},
	})
}

func TestSearchAtTheLimitOfTheSource(t *testing.T) {
	values := bySubject{"kernel": {300, 300}, plainSubject: {200, 200}, aesSubject: {200, 200}, chachaSubject: {190, 200}}
	checkViews(t, steadyRun("path/loss-search", searchMetrics, values), map[string][]string{
		"table":    {"the traffic source was the limit for", "not cost of encryption", "not faster cipher", "not more --rounds", "not of kernel VXLAN"},
		"markdown": {"cannot be compared with the kernel", "not is faster"},
	})
	values[chachaSubject] = []float64{100, 200}
	checkViews(t, steadyRun("path/loss-search", searchMetrics, values), map[string][]string{
		"table": {"plain ovnd, ChaCha20-Poly1305 has 0.500 (0.500 to 0.500) × the rate without loss", "AES-256-GCM is the faster cipher"},
	})
}

func TestLossesAtFixedRate(t *testing.T) {
	udp := func(kernel, ours float64) *Report {
		return steadyRun("path/udp64", udpMetrics, bySubject{"kernel": {80, 80, 0, 0, kernel}, plainSubject: {80, 80, 0, ours - kernel, ours}})
	}
	dns := func(name string, delay float64) *Report {
		return steadyRun("dns/"+name, dnsMetrics, bySubject{plainSubject: {1000, 0, delay}})
	}
	noisy := dns("vip", 200)
	noisy.Benchmarks[0].Results[0].Rounds[0].Values[medianDelay] = 1
	noisy.Benchmarks[0].Results[0].Rounds[1].Values[medianDelay] = 2
	for name, c := range map[string]struct {
		was, now *Report
		want     string
	}{
		"more CPU time":     {udp(5, 10), udp(5, 15), "T: ovnd: host µs/p × kernel VXLAN +50.0%"},
		"a slower machine":  {udp(5, 10), udp(10, 20), ""},
		"lost packets":      {udpRun(0), udpRun(50), "T: ovnd-chacha20-poly1305: kpps × kernel VXLAN -50.0%"},
		"slower answers":    {dns("vip", 50), dns("vip", 100), "T: ovnd: p50 µs +100.0%"},
		"a noisy delay":     {dns("vip", 50), noisy, ""},
		"an unlimited rate": {dns("most", 50), dns("most", 100), ""},
	} {
		if got := strings.Join(Compare(c.was, c.now).Losses(0.1), "\n"); got != c.want {
			t.Errorf("%s: losses %q, want %q", name, got, c.want)
		}
	}
}

func TestNoisyCPUTimeAtFixedRate(t *testing.T) {
	r := udpRun(0)
	r.Benchmarks[0].result(plainSubject).Rounds[0].Values[hostCPU] = 20
	if got := strings.Join(r.Warnings(), "\n"); !strings.Contains(got, "noisy") {
		t.Errorf("warnings %q, want one of noise", got)
	}
}

func TestNoiseInFixedRateIsNoVerdict(t *testing.T) {
	r := udpRun(0)
	for i, kpps := range []float64{70, 84, 83, 76, 85} {
		r.Benchmarks[0].result(aesSubject).Rounds[i].Values["received"] = kpps
	}
	if got := strings.Join(r.answer(), "\n"); strings.Contains(got, "packet rate") || !strings.Contains(got, "faster cipher") {
		t.Errorf("want verdicts by CPU time:\n%s", got)
	}
}

// Two busy cores at 80 kpps are 25 µs a packet, whatever the subject does.
func TestFixedRateOnSaturatedHost(t *testing.T) {
	for _, kpps := range []float64{80, 0.5} {
		r := steadyRun("path/udp64", udpMetrics, bySubject{"kernel": {kpps, kpps, 0, 0, 2e3 / kpps}, plainSubject: {kpps, kpps, 0, 4, 2e3 / kpps}})
		checkViews(t, r, map[string][]string{"table": {"T cpu µs/p ↓", "all CPUs were busy", "not of kernel VXLAN"}})
	}
	idle := steadyRun("path/udp64", udpMetrics, bySubject{"kernel": {0.5, 0.5, 0, 0, 100}, plainSubject: {0.5, 0.5, 0, 100, 200}})
	checkViews(t, idle, map[string][]string{"table": {"T host µs/p ↓", "of kernel VXLAN"}})
}
