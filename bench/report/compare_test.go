package report

import (
	"bytes"
	"slices"
	"strings"
	"testing"
)

// faster returns the example with 20 % more TCP throughput for ovnd, one more
// allocation in look-ups, another kernel, and other benchmarks.
func faster() *Report {
	r := example()
	r.Machine.Kernel = "6.19.0"
	for i := range r.Benchmarks {
		b := &r.Benchmarks[i]
		for _, round := range b.result("ovnd").Rounds {
			switch b.Name {
			case "tcp1":
				round.Values["throughput"] *= 1.2
			case "lookup":
				round.Values["allocs"]++
			}
		}
	}
	r.Benchmarks[1].Params = map[string]string{"mtu": "9000"}
	r.Benchmarks[0].Results = r.Benchmarks[0].Results[:4]
	return r
}

func TestCompareTable(t *testing.T) {
	var out bytes.Buffer
	if err := Compare(example(), faster()).WriteTable(&out); err != nil {
		t.Fatal(err)
	}
	golden(t, "compare.txt", out.Bytes())
}

func TestVerdicts(t *testing.T) {
	c := Compare(example(), faster())
	verdicts := make(map[string]string)
	for i := range c.Changes {
		change := &c.Changes[i]
		verdicts[strings.Join([]string{change.Benchmark.Name, change.Subject, change.Metric.Name, change.Baseline}, " ")] = change.Verdict()
	}
	for what, want := range map[string]string{
		"tcp1 ovnd throughput ":             "better",
		"tcp1 ovnd throughput wireguard-go": "better",
		"tcp1 ovnd proc ":                   "~",
		"tcp1 veth throughput ":             "~",
		"lookup ovnd allocs ":               "worse",
		"lookup ovnd time ":                 "~",
	} {
		if got := verdicts[what]; got != want {
			t.Errorf("%s: %q, want %q", what, got, want)
		}
	}
	for i := range c.Changes {
		if change := &c.Changes[i]; change.Benchmark.Name == "tcp1" && change.Subject == "ovnd" && change.Metric.Name == "throughput" {
			if share, ok := change.Delta(); !ok || share < 0.15 || share > 0.25 {
				t.Errorf("× %q changed by %g, want 0.2", change.Baseline, share)
			}
		}
	}
	all := strings.Join(append(c.Differences, c.Missing...), "\n")
	for _, want := range []string{
		"kernel: 6.19.0, was 6.18.44", "path/udp64/mtu=9000 is new", "path/udp64/mtu=1500 is missing in the new run",
		"path/tcp1/mtu=1500 on ovnd-aes-256-gcm is missing in the new run",
	} {
		if !strings.Contains(all, want) {
			t.Errorf("output lacks %q:\n%s", want, all)
		}
	}
}

func TestNothingChanged(t *testing.T) {
	c := Compare(example(), example())
	if len(c.Differences)+len(c.Missing) != 0 || !strings.Contains(c.summary(), "no significant changes") {
		t.Errorf("comparing a run with itself finds differences %v, missing results %v: %s", c.Differences, c.Missing, c.summary())
	}
}

func TestLosses(t *testing.T) {
	slowed := func(factor float64, subjects ...string) *Report {
		r := example()
		for _, res := range r.Benchmarks[0].Results {
			for _, round := range res.Rounds {
				if round.Values != nil && (subjects == nil || slices.Contains(subjects, res.Subject)) {
					round.Values["throughput"] *= factor
				}
			}
		}
		return r
	}
	for name, c := range map[string]struct {
		now   *Report
		share float64
		fails bool
	}{
		"ovnd is slower":        {slowed(0.8, "ovnd"), 0.1, true},
		"within the threshold":  {slowed(0.8, "ovnd"), 0.3, false},
		"ovnd is faster":        {slowed(1.5, "ovnd"), 0, false},
		"the machine is slower": {slowed(0.5), 0.1, false},
	} {
		if losses := Compare(example(), c.now).Losses(c.share); (len(losses) > 0) != c.fails {
			t.Errorf("%s: %q", name, losses)
		}
	}
}

// A gate that cannot judge fails, and says why.
func TestLossesThatCannotBeJudged(t *testing.T) {
	four := []float64{10, 11, 12, 13}
	interrupted, others := runOf(four...), runOf(four...)
	interrupted.Run.Interrupted = true
	others.subject("ovnd").Kind = KindPeer
	for want, runs := range map[string][2]*Report{
		"4 rounds against 3":   {runOf(10, 11, 12), runOf(1, 1.1, 1.2, 1.3)},
		"1 round against 4":    {runOf(four...), runOf(10)},
		"differ too much":      {runOf(0.5, 11, 12, 13), runOf(1, 1.1, 1.2, 1.3)},
		"only one of the runs": {runOf(four...), runOf()},
		"interrupted":          {runOf(four...), interrupted},
		"no result of ovnd":    {others, others},
	} {
		if got := strings.Join(Compare(runs[0], runs[1]).Losses(0.1), "\n"); !strings.Contains(got, want) {
			t.Errorf("losses %q, want %q", got, want)
		}
	}
	if got := Compare(runOf(10, 11, 12), runOf(8, 9, 9.5, 11, 13)).Losses(0.1); len(got) > 0 {
		t.Errorf("three rounds against five can be judged, and noise is no loss: %q", got)
	}
}
