package bench

import (
	"context"
	"fmt"
	"math"
	"runtime"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/bench/report"
)

// EncapConfig configures RunEncap.
type EncapConfig struct {
	Timing
	Command  string // command line that repeats the run, for the report
	Progress Progress
}

// frameSizes are Ethernet frame sizes in bytes, with header and frame check
// sequence: those of RFC 2544 §9.1, with 1280 (the minimum MTU of IPv6) in place of
// its larger neighbours.
var frameSizes = []int{64, 128, 256, 512, 1024, 1280, 1518}

// imix is the simple IMIX: 7 frames of 64 bytes, 4 of 594 and 1 of 1518, mixed.
var imix = []int{64, 594, 64, 64, 1518, 64, 594, 64, 594, 64, 64, 594}

// superSize is the payload of a super-packet in bytes.
const superSize = 62 << 10

var encapMetrics = []report.Metric{
	{Name: "time", Title: "ns/packet", Unit: "ns/op", Better: report.LowerIsBetter},
	{Name: throughput, Unit: "Gbit/s", Better: report.HigherIsBetter},
	{Name: allocs, Title: "allocs/packet", Unit: "allocs/op", Better: report.LowerIsBetter, Exact: true},
	{Name: "memory", Title: "B/packet", Unit: "B/op", Better: report.LowerIsBetter, Exact: true},
}

// An operation is one step of a packet's path, measured in memory by itself.
type operation struct {
	name, title string
	// prepare creates the data for a benchmark: inner packets of load.sizes, or one
	// super-packet if super is set. setUp runs before each batch and is not
	// measured; run processes the batch.
	prepare func(load payload) (setUp, run func(), err error)
	super   bool // takes super-packets instead of single ones
}

// A payload is the list of packets that an operation processes.
type payload struct {
	sizes []int // inner IP packets in bytes
	param string
}

// batchPackets is the number of packets in a batch. A payload is repeated until the
// batch is full.
const batchPackets = 48

func (p payload) bytes() (n int) {
	for i := range batchPackets {
		n += p.sizes[i%len(p.sizes)]
	}
	return n
}

// payloads returns the payloads of operations on single packets.
func payloads() (out []payload) {
	const etherAndFCS = 18
	for _, size := range frameSizes {
		out = append(out, payload{[]int{size - etherAndFCS}, strconv.Itoa(size)})
	}
	mixed := payload{param: "imix"}
	for _, size := range imix {
		mixed.sizes = append(mixed.sizes, size-etherAndFCS)
	}
	return append(out, mixed)
}

// superPayload returns the wire packets of one super-packet.
func superPayload(sealed bool) payload {
	return payload{[]int{superSegment(sealed)}, "super"}
}

// A step is an operation with a payload and a subject.
type step struct {
	operation
	payload
	subject   string
	benchmark int // index in the report
	packets   int // in a batch
	bytes     int
	setUp     func()
	run       func()
}

// RunEncap measures the steps of a packet's path in memory, without sockets or
// devices. If ctx ends early, the report holds what was measured until then.
func RunEncap(ctx context.Context, cfg EncapConfig) (*report.Report, error) {
	if err := cfg.check(leastMemoryWindow); err != nil {
		return nil, err
	}
	r := newReport(cfg.Command, cfg.Timing)
	r.Settings.WarmupSeconds = 0
	steps, err := encapSteps(r)
	if err != nil {
		return nil, err
	}
	err = measureSteps(ctx, cfg, r, steps)
	finish(ctx, r)
	return r, err
}

// encapSteps prepares all steps and adds their benchmarks to the report.
func encapSteps(r *report.Report) (steps []*step, err error) {
	for _, suite := range suites {
		sub, _ := findSubject(suite.subject)
		r.Subjects = append(r.Subjects, report.Subject{Name: sub.name, Title: sub.title, Kind: sub.kind, Sealed: sub.sealed})
	}
	for _, name := range []string{"parse", "wrap", "seal", "open", "outbound", "inbound"} {
		for _, suite := range suites {
			for _, op := range suite.operations() {
				if op.name != name {
					continue
				}
				if steps, err = addSteps(steps, r, suite, op); err != nil {
					return nil, fmt.Errorf("%s on %s: %w", name, suite.subject, err)
				}
			}
		}
	}
	return steps, nil
}

// addSteps adds an operation with each of its payloads.
func addSteps(steps []*step, r *report.Report, suite suite, op operation) ([]*step, error) {
	loads := payloads()
	if op.super {
		loads = []payload{superPayload(suite.sealed())}
	}
	for _, load := range loads {
		s := &step{operation: op, payload: load, subject: suite.subject, packets: batchPackets, bytes: load.bytes()}
		if op.super {
			s.packets, s.bytes = superPackets(suite.sealed()), superSize
		}
		var err error
		if s.setUp, s.run, err = op.prepare(load); err != nil {
			return nil, err
		}
		s.benchmark = encapBenchmark(r, s)
		steps = append(steps, s)
	}
	return steps, nil
}

// encapBenchmark returns the index of the step's benchmark in the report. It adds
// an empty result for the step's subject.
func encapBenchmark(r *report.Report, s *step) int {
	i := slices.IndexFunc(r.Benchmarks, func(b report.Benchmark) bool {
		return b.Name == s.name && b.Params["size"] == s.param
	})
	if i < 0 {
		i = len(r.Benchmarks)
		b := report.Benchmark{
			Group: "encap", Name: s.name, Title: s.title, Params: map[string]string{"size": s.param}, Varies: "size", Metrics: encapMetrics,
		}
		r.Benchmarks = append(r.Benchmarks, b)
	}
	r.Benchmarks[i].Results = append(r.Benchmarks[i].Results, report.Result{Subject: s.subject})
	return i
}

func measureSteps(ctx context.Context, cfg EncapConfig, r *report.Report, steps []*step) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	for round := range cfg.Rounds {
		for turn := range steps {
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			s := steps[(turn+round)%len(steps)]
			b := &r.Benchmarks[s.benchmark]
			if cfg.Progress.Begin != nil {
				cfg.Progress.Begin(round*len(steps)+turn, cfg.Rounds*len(steps), s.name+"/"+s.param, s.subject, round)
			}
			made := s.measure(cfg.Window)
			made.Round = round
			i := slices.IndexFunc(b.Results, func(res report.Result) bool { return res.Subject == s.subject })
			b.Results[i].Rounds = append(b.Results[i].Rounds, made)
			if cfg.Progress.End != nil {
				cfg.Progress.End(b, s.subject, &made)
			}
		}
	}
	return nil
}

// measure runs batches until the window is over. The clock is read once for each
// batch, which takes much longer than reading it. The thread's CPU clock is too slow for that, so it only
// says for which share of the window the thread was running.
func (s *step) measure(window time.Duration) report.Round {
	batches := 0
	var took time.Duration
	start, used := time.Now(), threadCPU()
	for ; time.Since(start) < window || batches == 0; batches++ {
		s.setUp()
		from := time.Now()
		s.run()
		took += time.Since(from)
	}
	running := min(float64(threadCPU()-used)/float64(time.Since(start)), 1)
	each := running * float64(took.Nanoseconds()) / float64(batches)
	made, size := s.allocations()
	return report.Round{Values: map[string]float64{
		"time":     each / float64(s.packets),
		throughput: float64(s.bytes) * 8 / each,
		allocs:     made, "memory": size,
	}}
}

func threadCPU() time.Duration {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &t) // every kernel has that clock
	return time.Duration(t.Nano())
}

// allocations returns the heap objects and bytes that a packet costs. It takes the
// batch with the fewest: others include allocations by the rest of the process.
func (s *step) allocations() (objects, bytes float64) {
	const batches = 10
	var before, after runtime.MemStats
	mallocs, total := uint64(math.MaxUint64), uint64(math.MaxUint64)
	for range batches {
		s.setUp()
		runtime.ReadMemStats(&before)
		s.run()
		runtime.ReadMemStats(&after)
		mallocs = min(mallocs, after.Mallocs-before.Mallocs)
		total = min(total, after.TotalAlloc-before.TotalAlloc)
	}
	return float64(mallocs) / float64(s.packets), float64(total) / float64(s.packets)
}
