package bench_test

import (
	"testing"
	"time"

	"github.com/ovnd/ovnd/bench"
)

// All kinds of queries are answered. The rate is a tenth of the resolver's
// capacity, because this test is not about speed.
func TestRunDNS(t *testing.T) {
	r, err := bench.RunDNS(t.Context(), bench.DNSConfig{
		Rounds: 2, Window: 200 * time.Millisecond, Rate: 1000,
	})
	if err != nil {
		t.Fatal(err)
	}
	check(t, r, 2)
	if len(r.Benchmarks) != 6 {
		t.Errorf("report has an unexpected number of benchmarks: %d", len(r.Benchmarks))
	}
	for _, b := range r.Benchmarks {
		for _, round := range b.Results[0].Rounds {
			if round.Values["loss"] > 10 || round.Values["p99"] < round.Values["p50"] || round.Latency == nil {
				t.Errorf("%s: unexpected result %+v", b.Name, round)
			}
		}
	}
}

func TestDNSConfigCheck(t *testing.T) {
	good := bench.Timing{Rounds: 1, Window: time.Second}
	for _, cfg := range []bench.DNSConfig{
		{Window: time.Second, Rate: 1000},
		{Rounds: 1, Window: time.Millisecond, Rate: 1000},
		{Timing: good, Rate: 0},
	} {
		if cfg.Check() == nil {
			t.Errorf("RunDNS accepted the invalid configuration %+v", cfg)
		}
	}
	cfg := bench.DNSConfig{Timing: good, Rate: 10_000}
	if err := cfg.Check(); err != nil {
		t.Error(err)
	}
}
