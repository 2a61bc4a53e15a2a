package bench_test

import (
	"bytes"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/bench"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// onLine returns the configuration of a short run on a slow line.
func onLine() bench.PathConfig {
	cfg := quick()
	cfg.Lines = []bench.Line{{Name: "test", Down: 8e6, Up: 2e6, Queue: 50 * time.Millisecond, Delay: 5 * time.Millisecond}}
	cfg.Tests, cfg.Baselines, cfg.Verify = nil, bench.DefaultLineBaselines, true
	return cfg
}

// Each kind of client crosses the line in both directions, with every byte intact.
func TestLine(t *testing.T) {
	tier.Soak(t)
	cfg := onLine()
	cfg.Subjects = []string{bench.OvndFarProxy, bench.OvndForward, bench.Ovnet}
	r, err := bench.RunPath(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	if len(r.Benchmarks) != 2 || len(r.Subjects) != 4 || r.Settings.Congestion != "cubic" {
		t.Fatalf("%d benchmarks of %d subjects with %q, want 2 of 4 with cubic; notes: %q", len(r.Benchmarks), len(r.Subjects), r.Settings.Congestion, r.Notes)
	}
	// A busy machine lowers the rate. It also delays the first byte, so that a window gets what
	// waited before it: hence the margin.
	limits := map[string]float64{bench.TestUpload: 2 * 2, bench.TestDownload: 2 * 8}
	for _, b := range r.Benchmarks {
		for _, res := range b.Results {
			v := res.Rounds[0].Values
			if v["throughput"] <= 0 || v["throughput"] > limits[b.Name] || v["request"] < 10 || v["request_idle"] < 10 {
				t.Errorf("%s on %s does not fit the line: %+v", b.Key(), res.Subject, res.Rounds[0])
			}
		}
	}
	var out bytes.Buffer
	if err := errors.Join(r.WriteTable(&out), r.Write(&out), r.WriteHTML(&out, r)); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"(line test)", "× bare TCP", `"metric_ratios"`, "test: 8 Mbit/s down, 2 up"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the reports lack %q", want)
		}
	}
	if left := children(t); len(left) > 0 {
		t.Errorf("processes left behind: %v", left)
	}
}

func TestLineNeedsLink(t *testing.T) {
	cfg := onLine()
	cfg.Subjects, cfg.Baselines = []string{bench.OvndLocal}, nil
	if _, err := bench.RunPath(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), "no link") {
		t.Errorf("error %v, want one about the missing link", err)
	}
}
