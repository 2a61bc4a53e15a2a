package bench_test

import (
	"math"
	"testing"

	"github.com/ovnd/ovnd/bench"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// The cost of TCP besides time: system calls for each gigabyte, bytes copied
// between process and kernel for each byte of payload, and heap objects. They make
// the data path fast and do not depend on the machine's load, except for the calls,
// because a slow flow has smaller super-packets. The limits are about twice the
// measured values, and far below those of a data path that sends or writes each
// packet by itself (some 700,000 calls for each gigabyte at each step).
func TestCostOfPath(t *testing.T) {
	tier.Soak(t)
	for subject, most := range map[string]struct{ calls, copies, allocs float64 }{
		// Two TUN devices and two sockets make four copies. The rest are headers.
		bench.Ovnd:          {200_000, 4.4, 500},
		bench.OvndManyRules: {200_000, 4.4, 2000}, // its timers allocate, its packets do not
		bench.OvndChaCha:    {270_000, 4.4, 500},
		bench.OvndAES:       {270_000, 4.4, 500},
		bench.OvndGuest:     {400_000, 4.4, 5000}, // the TLS connection and the probes allocate
		bench.OvndLocal:     {130_000, 2.2, 500},
		bench.OvndVIP:       {130_000, 2.2, 500},
		bench.OvndVIPVia:    {300_000, 4.4, 120_000}, // packets of netstack; a busy machine has more of them
		bench.OvndEgress:    {0, 0, 120_000},         // calls and copies are unknown
	} {
		cfg := quick()
		cfg.Subjects, cfg.Baselines, cfg.Tests = []string{subject}, nil, []string{bench.TestTCP}
		least := map[string]float64{"calls": math.MaxFloat64, "copies": math.MaxFloat64, "allocs": math.MaxFloat64}
		tooMuch := func() bool {
			return least["calls"] > most.calls || least["copies"] > most.copies || least["allocs"] > most.allocs
		}
		for round := 0; round < 3 && tooMuch(); round++ {
			values := run(t, cfg).Benchmarks[0].Results[0].Rounds[0].Values
			for name := range least {
				least[name] = min(least[name], values[name])
			}
		}
		t.Logf("%s: %.0f calls a gigabyte, %.2f copies, %.0f objects", subject, least["calls"], least["copies"], least["allocs"])
		if tooMuch() {
			t.Errorf("%s: want at most %.0f calls, %.1f copies and %.0f allocations", subject, most.calls, most.copies, most.allocs)
		}
	}
}

// Package ovnet handles super-packets, where wireguard-go's tun/netstack handles each segment. That
// makes it about ten times as fast, and shows in the heap objects whatever the machine's load.
func TestCostOfOvnet(t *testing.T) {
	tier.Soak(t)
	cfg := quick()
	cfg.Subjects, cfg.Baselines, cfg.Tests = []string{bench.Ovnet}, []string{bench.WireGuardStack}, []string{bench.TestTCP}
	allocs := make(map[string]float64)
	for _, result := range run(t, cfg).Benchmarks[0].Results {
		allocs[result.Subject] = result.Rounds[0].Values["allocs"]
	}
	t.Logf("heap objects a gigabyte: %v", allocs)
	if own := allocs[bench.Ovnet]; own == 0 || own > allocs[bench.WireGuardStack]/4 {
		t.Error("want at most a quarter of the baseline's")
	}
}
