package report

import (
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

func near(a, b float64) bool { return math.Abs(a-b) <= 1e-9*max(1, math.Abs(b)) }

// The quartiles are those of R: quantile(x, type = 7).
func TestSummarise(t *testing.T) {
	for _, c := range []struct {
		in   []float64
		want Spread
	}{
		{nil, Spread{}},
		{[]float64{3}, Spread{N: 1, Median: 3, Min: 3, Max: 3, Q1: 3, Q3: 3}},
		{[]float64{9, 1, 2}, Spread{N: 3, Median: 2, Min: 1, Max: 9, Q1: 1.5, Q3: 5.5}},
		{[]float64{4, 1, 2, 9}, Spread{N: 4, Median: 3, Min: 1, Max: 9, Q1: 1.75, Q3: 5.25}},
		{[]float64{5, 3, 1, 2, 4}, Spread{N: 5, Median: 3, Min: 1, Max: 5, Q1: 2, Q3: 4}},
	} {
		in := slices.Clone(c.in)
		got := Summarise(in)
		if got.Low, got.High = 0, 0; got != c.want { // see TestPairedVerdicts
			t.Errorf("Summarise(%v) = %+v, want %+v", c.in, got, c.want)
		}
		if !slices.Equal(in, c.in) {
			t.Errorf("Summarise changed %v to %v", c.in, in)
		}
	}
}

func TestNoisy(t *testing.T) {
	for _, c := range []struct {
		values []float64
		share  float64
		noisy  bool
	}{
		{[]float64{100, 100, 100}, 0, false},
		{[]float64{95, 100, 105}, 0.1, false},
		{[]float64{83, 100, 117}, 0.34, true},
		{[]float64{-83, -100, -117}, 0.34, true},
		{slices.Repeat([]float64{83, 100, 117}, 10), 0.34, false}, // more rounds make it certain
		{[]float64{0, 0, 5}, 0, false},                            // a share of 0 is undefined
	} {
		s := Summarise(c.values)
		if got := s.Relative(); !near(got, c.share) || s.Noisy() != c.noisy {
			t.Errorf("%v: spread %g, noisy %t; want %g, %t", c.values, got, s.Noisy(), c.share, c.noisy)
		}
	}
}

// For samples this small p is exact: the share of the 252 ways to choose 5 of 10
// ranks that are at least as extreme. Without overlap it is 2/252; U = 4 gives
// 24/252 (Mann and Whitney, 1947, table I: 0.048 one-sided).
func TestSignificance(t *testing.T) {
	for _, c := range []struct {
		a, b  []float64
		exact bool
		want  float64
	}{
		{[]float64{1, 2, 3, 4, 5}, []float64{6, 7, 8, 9, 10}, false, 2.0 / 252},
		{[]float64{6, 7, 8, 9, 10}, []float64{1, 2, 3, 4, 5}, false, 2.0 / 252},
		{[]float64{1, 2, 3, 5, 8}, []float64{4, 6, 7, 9, 10}, false, 24.0 / 252},
		{[]float64{1, 2, 3}, []float64{4, 5, 6}, false, 2.0 / 20},
		{[]float64{5, 5, 5}, []float64{5, 5, 5}, false, 1},
		{[]float64{1}, []float64{2}, false, 1},
		{nil, []float64{2}, false, 1},
		{[]float64{0, 0, 0}, []float64{0}, true, 1},
		{[]float64{0, 0, 0}, []float64{1, 1, 1}, true, 0},
	} {
		if got := significance(c.a, c.b, c.exact); !near(got, c.want) {
			t.Errorf("p of %v and %v is %g, want %g", c.a, c.b, got, c.want)
		}
	}
}

func rounds(metric string, values ...float64) []Round {
	out := make([]Round, 0, len(values))
	for i, v := range values {
		if !math.IsNaN(v) {
			out = append(out, Round{Round: i, Values: map[string]float64{metric: v}})
		}
	}
	return out
}

// Ratios are calculated for each round, so a machine that is half as fast in one
// round does not change them. A round that only one of the subjects has is ignored.
func TestRatiosPairRounds(t *testing.T) {
	base := &Result{Rounds: rounds("x", 10, 5, math.NaN(), 20, 0)}
	ours := &Result{Rounds: rounds("x", 5, 2.5, 77, 10, 3)}
	if got, want := ours.ratios(base, "x"), []float64{0.5, 0.5, 0.5}; !slices.Equal(got, want) {
		t.Errorf("ratios %v, want %v", got, want)
	}
	if _, ok := ours.ratio(nil, &Metric{Name: "x"}); ok {
		t.Error("got a ratio to a metric that was not measured")
	}
	if got := (&Result{Rounds: rounds("x", 1e300)}).ratios(&Result{Rounds: rounds("x", 1e-300)}, "x"); got != nil {
		t.Errorf("got ratios %v, want none: the results are not finite", got)
	}
}

func TestWarnings(t *testing.T) {
	r := example()
	r.Run.Interrupted, r.Machine.LoadBefore, r.Settings.Rounds = true, 1.7, 3
	got := strings.Join(r.Warnings(), "\n")
	for _, want := range []string{
		"interrupted", "load 1.7 on 2 cores", "3 rounds", "TCP, one flow: ovnd aes-256-gcm failed in round 4: no TCP data arrived",
		`1 of 16 medians are uncertain by more than 20 %, most of all kernel VXLAN in "TCP, one flow": 27 %`,
	} {
		if !strings.Contains(got, want) {
			t.Errorf("output lacks %q:\n%s", want, got)
		}
	}
	r.Benchmarks = r.Benchmarks[1:]
	if got := strings.Join(r.Warnings(), "\n"); strings.Contains(got, "noisy") {
		t.Errorf("warnings call a steady run noisy:\n%s", got)
	}
}

// The machine's speed varies by 10 % between rounds, and each measurement by 3 % more. One in twenty measurements
// loses a further tenth.
func TestPairedVerdicts(t *testing.T) {
	const runs = 2000
	random := rand.New(rand.NewPCG(86, 1))
	simulate := func(n int, factor float64) (different, covered float64) {
		for range runs {
			var values [2][]float64
			for range n {
				speed := 10 * math.Exp(0.1*random.NormFloat64())
				for i, f := range []float64{factor, 1} {
					if random.IntN(20) == 0 {
						f *= 0.9
					}
					values[i] = append(values[i], speed*f*math.Exp(0.03*random.NormFloat64()))
				}
			}
			r, _ := (&Result{Rounds: rounds("x", values[0]...)}).ratio(&Result{Rounds: rounds("x", values[1]...)}, &Metric{Name: "x"})
			if r.Significant() {
				different += 1.0 / runs
			}
			if r.Low <= factor && factor <= r.High {
				covered += 1.0 / runs
			}
		}
		return different, covered
	}
	for _, n := range []int{4, 12, 40} {
		if different, covered := simulate(n, 1); different < 0.03 || different > 0.065 || covered < 0.935 {
			t.Errorf("%d rounds: equal subjects differ in %.1f %% of the runs, and %.1f %% of the intervals have 1", n, 100*different, 100*covered)
		}
	}
	if different, _ := simulate(12, 0.95); different < 0.8 {
		t.Errorf("12 rounds find a loss of 5 %% in %.1f %% of the runs", 100*different)
	}
	if r := pair([]float64{0.93, 0.93, 0.93, 0.93}); !r.Significant() || r.Low != 0.93 {
		t.Errorf("the same loss in each round gives %+v", r)
	}
}
