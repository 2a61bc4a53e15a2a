package bench_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/bench"
	"github.com/ovnd/ovnd/bench/report"
	"github.com/ovnd/ovnd/dataplane/uring"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

func TestMain(m *testing.M) {
	bench.RunChild()
	lab.Enter()
	if tier.Soaking() {
		lab.Exclusive() // those tests measure speed
	} else {
		lab.Shared()
	}
	os.Exit(m.Run())
}

// quick returns the configuration of a run that measures everything, but too
// briefly for useful values.
func quick() bench.PathConfig {
	return bench.PathConfig{
		Rounds: 1, Window: longWindow, Warmup: 50 * time.Millisecond,
		Subjects: bench.DefaultSubjects, Baselines: []string{bench.Kernel, bench.WireGuard, bench.Veth},
		Tests: bench.DefaultPathTests, MTUs: []int{1500}, Flows: 4, UDPRate: 20_000, Sizes: []int{64}, Congestion: "cubic",
	}
}

// run runs the benchmark and fails the test if a measurement failed.
func run(t *testing.T, cfg bench.PathConfig) *report.Report {
	t.Helper()
	r, err := bench.RunPath(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	check(t, r, cfg.Rounds)
	return r
}

// check checks that everything was measured and that the values are plausible.
func check(t *testing.T, r *report.Report, rounds int) {
	t.Helper()
	if err := r.Validate(); err != nil {
		t.Error(err)
	}
	for _, note := range r.Notes {
		t.Log(note)
	}
	for _, b := range r.Benchmarks {
		for _, res := range b.Results {
			if len(res.Rounds) != rounds {
				t.Errorf("%s on %s: unexpected number of rounds: %d", b.Name, res.Subject, len(res.Rounds))
			}
			for _, round := range res.Rounds {
				checkRound(t, &b, res.Subject, &round)
			}
		}
	}
	if left := children(t); len(left) > 0 {
		t.Errorf("processes left behind: %v", left)
	}
}

func checkRound(t *testing.T, b *report.Benchmark, subject string, round *report.Round) {
	t.Helper()
	if round.Failed != "" {
		t.Errorf("%s on %s: %s", b.Name, subject, round.Failed)
		return
	}
	kernel := subject == bench.Veth || subject == bench.Kernel
	for _, m := range b.Metrics {
		v, ok := round.Values[m.Name]
		own := m.Name == "calls" || m.Name == "copies" || m.Name == "allocs" // metrics of the plane's processes
		switch {
		case !ok && own && (!strings.HasPrefix(subject, bench.Ovnd) || slices.Contains(streams, subject)), m.Name == "ndr":
		case !ok:
			t.Errorf("%s on %s: metric %s is missing", b.Name, subject, m.Name)
		case m.Unit == "%" && (v < 0 || v > 100):
			t.Errorf("%s on %s: implausible value: %s = %g", b.Name, subject, m.Name, v)
		case kernel && strings.HasPrefix(m.Name, "cpu") && m.Name != "cpu_host":
			if v != 0 {
				t.Errorf("%s on %s: %s = %g, but the plane has no process", b.Name, subject, m.Name, v)
			}
		case v <= 0 && m.Unit != "%" && !mayBeNone[m.Name]:
			t.Errorf("%s on %s: implausible value: %s = %g", b.Name, subject, m.Name, v)
		}
	}
	if strings.HasPrefix(b.Name, "rtt") && round.Latency == nil {
		t.Errorf("%s on %s: the latency distribution is missing", b.Name, subject)
	}
}

func TestRunPath(t *testing.T) {
	tier.Soak(t)
	cfg := quick()
	cfg.Subjects = []string{bench.Ovnd, bench.OvndAES}
	r := run(t, cfg)
	if len(r.Subjects) != 5 || !r.Subjects[0].Baseline || r.Subjects[0].Name != bench.Veth {
		t.Errorf("unexpected subjects: %+v", r.Subjects)
	}
	if len(r.Settings.Offloads) == 0 {
		t.Error("the report does not list the underlay's offloads")
	}
	for _, b := range r.Benchmarks {
		if len(b.Results) != len(r.Subjects) {
			t.Errorf("%s: unexpected number of results: %d", b.Name, len(b.Results))
		}
		if b.Name == "tcp1" && len(b.Results[0].Rounds[0].Intervals[0].Values) < 2 {
			t.Errorf("%s: unexpected intervals: %+v", b.Name, b.Results[0].Rounds[0].Intervals)
		}
	}
	var out bytes.Buffer
	if err := errors.Join(r.WriteTable(&out), r.Write(&out), r.WriteBenchstat(&out), r.WriteHTML(&out, nil)); err != nil {
		t.Error(err)
	}
}

// streams are the subjects whose programs use stream sockets.
var streams = []string{bench.OvndEgress, "ovnd-egress-ipv6", "ovnd-egress-list", bench.OvndProxy, bench.OvndPort, bench.OvndPublished, bench.OvndFarProxy, bench.OvndFarPort, "ovnd-published-keep", bench.OvndFarPublished, bench.OvndForward}

// The tests of requests that no default run has.
func TestRunPathRR(t *testing.T) {
	tier.Soak(t)
	cfg := quick()
	cfg.Subjects, cfg.Baselines, cfg.Tests = []string{bench.OvndVIP}, nil, []string{"rr-many", "rr-paced", "rr-full"}
	if r := run(t, cfg); len(r.Benchmarks) != 4 {
		t.Errorf("%d benchmarks, want 4", len(r.Benchmarks))
	}
}

func TestRunPathFanOut(t *testing.T) {
	tier.Soak(t)
	cfg := quick()
	cfg.Verify, cfg.Subjects, cfg.Baselines, cfg.Tests = true, []string{"ovnd-multicast"}, []string{"kernel-bridge"}, []string{"fan-out"}
	if r := run(t, cfg); len(r.Benchmarks) != 1 || len(r.Subjects) != 2 || len(r.Notes) > 0 {
		t.Errorf("%d benchmarks of %+v, with the notes %q", len(r.Benchmarks), r.Subjects, r.Notes)
	}
}

func TestRunPathNAT(t *testing.T) {
	tier.Soak(t)
	cfg := quick()
	cfg.Subjects, cfg.Baselines, cfg.Tests = []string{bench.OvndNAT, bench.OvndRelay}, nil, []string{bench.TestTCP}
	if r := run(t, cfg); len(r.Subjects) != 2 {
		t.Errorf("unexpected subjects: %+v", r.Subjects)
	}
}

// TestRunPathIPv6 also uses the link that splits and joins segments.
func TestRunPathIPv6(t *testing.T) {
	tier.Soak(t)
	cfg := quick()
	cfg.IPv6, cfg.Link, cfg.Tests = true, bench.LinkWire, []string{bench.TestTCP, bench.TestRTT}
	r := run(t, cfg)
	if on := r.Settings.Offloads; r.Settings.Link != bench.LinkWire || slices.Contains(on, "tso") || !slices.Contains(on, "gro") {
		t.Errorf("link %q with offloads %v, want GRO without TSO", r.Settings.Link, on)
	}
}

// longWindow is longer than the pause of a flow that loses its last segments on a
// busy machine: TCP repeats them after 200 ms (RFC 6298, and Linux's TCP_RTO_MIN).
// With pasta, a flow can also pause at its start.
const longWindow = 500 * time.Millisecond

// All bytes and the order of datagrams are verified: on all kinds of paths, with a
// large MTU, and with several workers. With the race detector only on
// encrypted networks.
func TestVerify(t *testing.T) {
	tier.Full(t)
	wide := quick()
	wide.Verify, wide.Subjects, wide.Baselines = true, []string{bench.Ovnd, bench.OvndChaCha, bench.OvndAES}, nil
	wide.Tests = []string{bench.TestTCPBoth, bench.TestUDP}
	wide.MTUs, wide.Workers, wide.Sizes = []int{9000}, []int{4}, []int{1200, 8000}
	if tier.Race {
		wide.Subjects, wide.Sizes = []string{bench.OvndChaCha}, []int{1200}
	}
	r := run(t, wide)
	if !r.Settings.Integrity {
		t.Error("the report does not say that bytes were compared")
	}
	checkOrder(t, r)
	if tier.Race {
		return
	}
	usual := quick()
	usual.Verify, usual.Subjects, usual.Baselines = true, bench.Own(), []string{bench.Kernel}
	usual.Tests = []string{bench.TestTCP, bench.TestTCPMany, bench.TestUDP}
	checkOrder(t, run(t, usual))
}

// The baseline of system calls carries every byte on a link that cuts packets, and copies
// as often as ovnd does: between two TUN devices and two sockets.
func TestPassThrough(t *testing.T) {
	tier.Soak(t)
	ring, err := uring.New()
	if err != nil {
		t.Skipf("the baseline needs io_uring: %v", err)
	}
	ring.Close()
	cfg := quick()
	cfg.Verify, cfg.Subjects, cfg.Baselines = true, nil, []string{bench.PassThrough}
	cfg.Link, cfg.Tests = bench.LinkWire, []string{bench.TestTCPMany, bench.TestRTT}
	r := run(t, cfg)
	if copies := r.Benchmarks[0].Results[0].Rounds[0].Values["copies"]; copies < 3.5 {
		t.Errorf("%.1f copies of each byte, want about 4", copies)
	}
}

func checkOrder(t *testing.T, r *report.Report) {
	t.Helper()
	checked := 0
	for _, b := range r.Benchmarks {
		for _, res := range b.Results {
			for _, round := range res.Rounds {
				v, ok := round.Values["disordered"]
				// After a rest a guest's first packets take the TLS connection, and datagrams may overtake them.
				if v > 0 && res.Subject != bench.OvndGuest && res.Subject != bench.OvndForward {
					t.Errorf("%s on %s: %g %% out of order", b.Name, res.Subject, v)
				}
				if ok {
					checked++
				}
			}
		}
	}
	if checked == 0 {
		t.Error("no test checked the order of datagrams")
	}
}

// Programs that other machines may lack are measured if they are installed, and
// otherwise mentioned in a note.
func TestPeers(t *testing.T) {
	tier.Soak(t)
	cfg := quick()
	cfg.Subjects, cfg.Baselines = streams, []string{bench.Slirp4netns, bench.Pasta, bench.Nebula}
	cfg.Tests = []string{bench.TestTCP, bench.TestTCPBoth, bench.TestRTT}
	r := run(t, cfg)
	for _, name := range cfg.Baselines {
		measured := slices.ContainsFunc(r.Subjects, func(s report.Subject) bool { return s.Name == name })
		noted := slices.ContainsFunc(r.Notes, func(note string) bool { return strings.HasPrefix(note, name+" is not installed") })
		if measured == noted {
			t.Errorf("%s: measured %t, mentioned in a note %t, want exactly one; notes: %q", name, measured, noted, r.Notes)
		}
	}
}

func TestRunVIP(t *testing.T) {
	tier.Soak(t)
	cfg := quick()
	cfg.Tests, cfg.Baselines = bench.DefaultVIPTests, nil
	r, err := bench.RunVIP(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	check(t, r, 1)
	if len(r.Subjects) != 3 || !r.Subjects[0].Baseline || r.Subjects[1].Baseline || r.Subjects[2].Baseline {
		t.Errorf("unexpected subjects: %+v", r.Subjects)
	}
}

// A run that is stopped ends soon. It returns what was measured and leaves no
// processes behind.
func TestStop(t *testing.T) {
	tier.CI(t)
	cfg := quick()
	cfg.Tests, cfg.Rounds = []string{bench.TestTCP, bench.TestRTTFull}, 1000
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var stopped time.Time
	cfg.Progress.End = func(b *report.Benchmark, _ string, _ *report.Round) {
		if b.Name == "rtt-full" && stopped.IsZero() {
			stopped = time.Now()
			cancel()
		}
	}
	r, err := bench.RunPath(ctx, cfg)
	if !errors.Is(err, context.Canceled) {
		t.Errorf("error %v, want the context's", err)
	}
	if !r.Run.Interrupted || len(r.Benchmarks) != 3 || len(r.Benchmarks[0].Results[0].Rounds) == 0 {
		t.Errorf("unexpected report of an interrupted run: %+v", r)
	}
	if err := r.Validate(); err != nil {
		t.Error(err)
	}
	if took := time.Since(stopped); took > time.Minute {
		t.Errorf("the run took too long to stop: %v", took)
	}
	if left := children(t); len(left) > 0 {
		t.Errorf("processes left behind: %v", left)
	}
}

// Errors name the flag with the invalid value.
func TestCheck(t *testing.T) {
	for want, change := range map[string]func(*bench.PathConfig){
		"--subject":      func(c *bench.PathConfig) { c.Subjects = []string{"nonesuch"} },
		"--baseline":     func(c *bench.PathConfig) { c.Baselines = []string{"nonesuch"} },
		"--link":         func(c *bench.PathConfig) { c.Link = "nonesuch" },
		"--loss 100":     func(c *bench.PathConfig) { c.Link, c.Impairment.Loss = bench.LinkWire, 1 },
		"--link wire":    func(c *bench.PathConfig) { c.Impairment.Loss = 0.01 },
		"needs --delay":  func(c *bench.PathConfig) { c.Link, c.Impairment.Reorder = bench.LinkWire, 0.01 },
		"needs --rate":   func(c *bench.PathConfig) { c.Link, c.Impairment.Queue = bench.LinkWire, time.Second },
		"--rate 0.001/0": func(c *bench.PathConfig) { c.Link, c.Impairment.Down = bench.LinkWire, 1000 },
		"--queue 0s":     func(c *bench.PathConfig) { c.Link, c.Impairment.Down = bench.LinkWire, 1e6 },
		"--line needs":   func(c *bench.PathConfig) { c.Link, c.Lines = bench.LinkVeth, []bench.Line{{Name: "any"}} },
		"--parallel -1":  func(c *bench.PathConfig) { c.Parallel = -1 },
		"--test":         func(c *bench.PathConfig) { c.Tests = []string{"nonesuch"} },
		"--rounds":       func(c *bench.PathConfig) { c.Rounds = 0 },
		"--time":         func(c *bench.PathConfig) { c.Window = time.Millisecond },
		"nothing":        func(c *bench.PathConfig) { c.Subjects, c.Baselines = nil, nil },
		"--mtu 68":       func(c *bench.PathConfig) { c.MTUs = []int{68} },
		"--workers -1":   func(c *bench.PathConfig) { c.Workers = []int{-1} },
		"--sizes 80-48:": func(c *bench.PathConfig) { c.Mixes = []string{"imix", "80-48"} },
		"--trial 1ms:":   func(c *bench.PathConfig) { c.Trial = time.Millisecond },
		"--sizes 8:":     func(c *bench.PathConfig) { c.Sizes = []int{8} },
		"--sizes 1400:":  func(c *bench.PathConfig) { c.Sizes = []int{1400} }, // does not fit
		"--flows 1:":     func(c *bench.PathConfig) { c.Flows = 1 },           // that is another test
		"--udp-rate 0":   func(c *bench.PathConfig) { c.UDPRate = 0 },
		"--congestion: ": func(c *bench.PathConfig) { c.Congestion = "nonesuch" },
	} {
		cfg := quick()
		change(&cfg)
		if err := cfg.Check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v, want one about %s", err, want)
		}
	}
}

// A duplicate in the configuration is measured once: a report must not contain the
// same benchmark twice, and a run of hours would end with an error.
func TestTwice(t *testing.T) {
	tier.CI(t)
	cfg := quick()
	cfg.Subjects, cfg.Baselines = []string{bench.Ovnd, bench.Ovnd}, nil
	cfg.Tests, cfg.Sizes = []string{bench.TestUDP, bench.TestUDP}, []int{64, 2000, 64}
	cfg.MTUs, cfg.Workers = []int{1500, 9000, 1500}, []int{1, 1}
	r := run(t, cfg)
	if len(r.Benchmarks) != 3 || !slices.ContainsFunc(r.Notes, func(s string) bool { return strings.Contains(s, "2000 bytes") }) {
		t.Errorf("%d benchmarks, want 64 bytes at both MTUs and 2000 at one; notes %q", len(r.Benchmarks), r.Notes)
	}
	scale := bench.ScaleConfig{Timing: cfg.Timing, Endpoints: []int{10, 10}, Nodes: []int{2, 2}}
	if err := scale.Check(); err != nil || len(scale.Endpoints)+len(scale.Nodes) != 2 {
		t.Errorf("RunScale with duplicate sizes: configuration %+v, error %v", scale, err)
	}
}

// mayBeNone are metrics that can be 0: without losses, where one process serves
// both sides, or on a machine with a coarse clock.
var mayBeNone = map[string]bool{"cpu_host": true, "cpu_sender": true, "cpu_receiver": true, "allocs": true, "memory": true}

// A gateway and a library can only open connections, and are still timed in both directions.
func TestBothDirections(t *testing.T) {
	tier.CI(t)
	cfg := quick()
	cfg.Verify, cfg.Window = true, 100*time.Millisecond
	cfg.Subjects, cfg.Baselines, cfg.Tests = []string{bench.OvndEgress, bench.Ovnet}, nil, []string{bench.TestTCP}
	var got []string
	for _, b := range run(t, cfg).Benchmarks {
		got = append(got, fmt.Sprintf("%s: %d", b.Title, len(b.Results)))
	}
	if want := []string{"TCP, one flow: 2", "TCP, one flow, reverse: 2"}; !slices.Equal(got, want) {
		t.Errorf("benchmarks and their results: %q, want %q", got, want)
	}
}

// The peers that need no root carry every byte in both directions, and the report says how each one ran.
func TestRootlessPeers(t *testing.T) {
	tier.CI(t)
	for _, program := range []string{"pasta", "slirp4netns", "rootlesskit"} {
		lab.Program(t, program)
	}
	cfg := quick()
	cfg.Verify, cfg.Window, cfg.Link, cfg.Tests = true, 100*time.Millisecond, bench.LinkWire, []string{bench.TestTCP}
	cfg.Subjects, cfg.Baselines = nil, []string{"vxlan-pasta", "vxlan-slirp4netns", bench.Slirp4netns, bench.RootlessKit}
	r := run(t, cfg)
	if len(r.Subjects) != len(cfg.Baselines) {
		t.Errorf("measured %+v, want %q", r.Subjects, cfg.Baselines)
	}
	for _, s := range r.Subjects {
		if s.Version == "" || s.Version == "3" || !strings.Contains(s.Options, "65520") { // pasta's license is the AGPL 3
			t.Errorf("%s has the version %q and the options %q, want its own version and the recommended MTU", s.Name, s.Version, s.Options)
		}
	}
}
