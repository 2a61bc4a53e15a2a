package bench

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode"

	"github.com/ovnd/ovnd/bench/report"
	"github.com/ovnd/ovnd/internal/lab"
)

// Timing says how many rounds a run has and how long each measurement takes.
type Timing struct {
	Rounds int
	Window time.Duration // measured time
	Warmup time.Duration // traffic before the window; 0: a third of it, at most a second
}

func (t *Timing) check(least time.Duration) error {
	if t.Rounds < 1 || t.Rounds > 1000 {
		return fmt.Errorf("--rounds %d: must be 1 to 1000", t.Rounds)
	}
	if t.Window < least {
		return fmt.Errorf("--time %v: must be at least %v", t.Window, least)
	}
	if t.Warmup == 0 {
		t.Warmup = min(t.Window/3, time.Second)
	}
	return nil
}

// Shortest windows: with traffic, and for measurements in memory.
const (
	leastWindow       = 50 * time.Millisecond
	leastMemoryWindow = 5 * time.Millisecond
)

// Progress has callbacks for the progress of a run. Each may be nil.
type Progress struct {
	// Begin is called before each measurement. done is the number of completed
	// measurements, of the number of all.
	Begin func(done, of int, benchmark, subject string, round int)
	// Interval is called after each part of a window, with the bytes of TCP payload
	// or the UDP packets that arrived in it.
	Interval func(from, to time.Duration, bytes, packets uint64)
	// End is called after each measurement.
	End func(b *report.Benchmark, subject string, r *report.Round)
}

// newReport returns a report without results.
func newReport(command string, t Timing) *report.Report {
	return &report.Report{
		Schema:  report.SchemaV1,
		Run:     report.Run{Version: report.Version(), Command: command, Started: time.Now().UTC().Truncate(time.Second)},
		Machine: report.ThisMachine(lab.User()),
		Settings: report.Settings{
			Rounds: t.Rounds, WindowSeconds: t.Window.Seconds(), WarmupSeconds: t.Warmup.Seconds(),
		},
	}
}

// finish completes a report. It marks the run as interrupted if ctx has ended.
func finish(ctx context.Context, r *report.Report) {
	r.Run.Seconds = time.Since(r.Run.Started).Round(100 * time.Millisecond).Seconds()
	r.Run.Interrupted = ctx.Err() != nil
	r.Machine.LoadAfter = report.Load()
}

// A series is a set of planes that are measured in turn, test by test.
type series struct {
	timing   Timing
	progress Progress
	group    string
	params   map[string]string // of all its benchmarks
	varies   string            // the parameter by which the series of a run differ, or ""
	planes   []*plane
	tests    []test
	report   *report.Report

	done, of int
	failures []error // of ovnd's planes, and wrong data of any plane
}

// run runs the tests. In a round, each test runs on all planes; each round starts
// with another plane.
func (s *series) run(ctx context.Context) error {
	benchmarks := make([]*report.Benchmark, len(s.tests))
	for i, t := range s.tests {
		benchmarks[i] = s.benchmark(t)
	}
	defer func() {
		for _, b := range benchmarks {
			s.report.Benchmarks = append(s.report.Benchmarks, *b)
		}
	}()
	for round := range s.timing.Rounds {
		for i, t := range s.tests {
			for planes := range slices.Chunk(s.turns(t, round), s.together(t)) {
				if err := s.measureAll(ctx, benchmarks[i], t, planes, round); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// maxWarmUp limits the warm-up of a plane.
const maxWarmUp = time.Second

// warmUp sends TCP flows through each plane, and discards the results. A program's first flows are slow while its heap grows:
// those of wireguard-go have a third of their speed. A failure shows again in the rounds.
func (s *series) warmUp(ctx context.Context, flows int) {
	window := min(5*s.timing.Window, maxWarmUp)
	for _, p := range s.planes {
		if p.line == nil && p.library == nil { // a line needs its empty queue, and a library starts anew each time
			_, _ = (&measurement{plane: p, window: window, interval: window}).bulk(ctx, flows, 0)
		}
		if link := p.setup.real; link != nil {
			link.capacity = max(link.capacity, p.capacity)
		}
	}
}

// turns returns the planes that run a test, in the order of a round. It counts the others as done.
func (s *series) turns(t test, round int) (planes []*plane) {
	for turn := range s.planes {
		p := s.planes[(turn+round)%len(s.planes)]
		if t.skipReason(p) != "" {
			s.done++
			continue
		}
		planes = append(planes, p)
	}
	return planes
}

// together returns how many planes run a test at the same time.
func (s *series) together(t test) int {
	if t.together == nil {
		return 1
	}
	return t.together(s.planes[0].setup)
}

// benchmark returns the report's entry for a test.
func (s *series) benchmark(t test) *report.Benchmark {
	b := &report.Benchmark{
		Group: s.group, Name: t.name, Title: t.titleIn(s.planes[0].setup), Varies: t.varies, Metrics: t.metrics, Params: make(map[string]string),
		Results: []report.Result{}, // not null in JSON, if all planes skip the test
	}
	for _, params := range []map[string]string{s.params, t.params} {
		maps.Copy(b.Params, params)
	}
	if b.Varies == "" {
		b.Varies = s.varies
	}
	if s.planes[0].setup.real != nil && slices.ContainsFunc(t.metrics, func(m report.Metric) bool { return m.Name == cpuHost }) {
		b.Metrics = slices.Concat(b.Metrics, t.coreMetrics())
	}
	for _, p := range s.planes {
		if t.skipReason(p) != "" {
			continue
		}
		b.Results = append(b.Results, report.Result{Subject: p.subject})
	}
	return b
}

// measureAll runs one test on some planes at the same time. It returns an error only if ctx has
// ended: a plane that fails does not end the run.
func (s *series) measureAll(ctx context.Context, b *report.Benchmark, t test, planes []*plane, n int) error {
	rounds, errs := make([]report.Round, len(planes)), make([]error, len(planes))
	var measuring sync.WaitGroup
	for i, p := range planes {
		if i == 0 {
			s.begin(t, p, n)
		}
		measuring.Go(func() { rounds[i], errs[i] = s.measureOne(ctx, t, p, n) })
	}
	measuring.Wait()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	for i, p := range planes {
		if i > 0 { // so that each result follows the name of its subject
			s.begin(t, p, n)
		}
		s.record(b, p, n, rounds[i], errs[i])
		if errs[i] == nil && t.atSourceLimit != nil && t.atSourceLimit(rounds[i].Values) {
			s.note("%s, %s: the traffic source was the limit, so the subject may carry more", p.subject, t.name)
		}
	}
	return nil
}

func (s *series) begin(t test, p *plane, n int) {
	if s.progress.Begin != nil {
		s.progress.Begin(s.done, s.of, t.name, p.subject, n)
	}
}

func (s *series) measureOne(ctx context.Context, t test, p *plane, n int) (report.Round, error) {
	if err := context.Cause(p.lost); err != nil {
		return report.Round{}, err
	}
	m := &measurement{plane: p, round: n, warmup: s.timing.Warmup, window: s.timing.Window, interval: interval(s.timing.Window), progress: s.progress.Interval}
	p.restLine()
	if err := m.drained(ctx); err != nil {
		return report.Round{}, err
	}
	p.startLine(n)
	round, err := t.measure(ctx, m)
	if _, hasCPU := round.Values[cpuHost]; hasCPU && p.setup.real != nil {
		for machine, metric := range t.coreMetrics() {
			round.Values[metric.Name] = m.observed.cores(machine)
		}
	}
	return round, err
}

// record adds the result or the error of round n to the benchmark.
func (s *series) record(b *report.Benchmark, p *plane, n int, round report.Round, err error) {
	s.done++
	round.Round = n
	if err != nil {
		if p.lost.Err() != nil {
			err = context.Cause(p.lost) // the cause, not an error that follows from it
		}
		round = report.Round{Round: n, Failed: oneLine(err.Error())}
		_, wrong := errors.AsType[*IntegrityError](err)
		if sub, _ := findSubject(p.subject); wrong || sub.kind == report.KindOvnd {
			s.failures = append(s.failures, fmt.Errorf("%s, %s, round %d: %w", p.subject, b.Name, n+1, err))
		}
	}
	if round.Values[overdue] > maxOverdue {
		s.note("the machine was too busy to emulate the line, see the column \"overdue\": stop other programs, or lower --parallel")
	}
	i := slices.IndexFunc(b.Results, func(r report.Result) bool { return r.Subject == p.subject })
	b.Results[i].Rounds = append(b.Results[i].Rounds, round)
	if s.progress.End != nil {
		s.progress.End(b, p.subject, &round)
	}
}

// interval returns the length of the window's parts, at most a second.
func interval(window time.Duration) time.Duration {
	return min(max(window/5, 50*time.Millisecond), time.Second)
}

// openAll opens the subjects' planes. A baseline that cannot be built is left out,
// with a note. For a subject of ovnd that is an error.
func (s *series) openAll(ctx context.Context, set *setup, names []string) error {
	for _, name := range names {
		sub, _ := findSubject(name)
		if set.real != nil && set.real.unfit(sub) != "" {
			s.note("%s: not measured: %s", name, set.real.unfit(sub))
			continue
		}
		if program := sub.missing(); program != "" {
			s.note("%s is not installed here: not measured", program)
			continue
		}
		p, err := open(ctx, set, name)
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case err != nil && sub.kind == report.KindOvnd:
			return err
		case err != nil:
			s.note("not measured: %v", err)
			continue
		}
		s.planes = append(s.planes, p)
	}
	if len(s.planes) == 0 {
		return fmt.Errorf("none of the subjects can be measured here: %s", strings.Join(s.report.Notes, "; "))
	}
	return nil
}

// noteSkipped adds a note for each test that a plane does not support.
func (s *series) noteSkipped() {
	for _, t := range s.tests {
		subjects := make(map[string][]string) // by reason
		for _, p := range s.planes {
			if reason := t.skipReason(p); reason != "" {
				subjects[reason] = append(subjects[reason], p.subject)
			}
		}
		for _, reason := range slices.Sorted(maps.Keys(subjects)) {
			s.note("%s, %s: not measured: %s", strings.Join(subjects[reason], " and "), t.name, reason)
		}
	}
}

// note adds a sentence to the report's notes, unless it is already there.
func (s *series) note(format string, args ...any) {
	if text := oneLine(fmt.Sprintf(format, args...)); !slices.Contains(s.report.Notes, text) {
		s.report.Notes = append(s.report.Notes, text)
	}
}

// oneLine makes a program's output fit for a report: one line, printable, not too
// long.
func oneLine(text string) string {
	text = strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, strings.ToValidUTF8(text, " "))
	if cut := []rune(text); len(cut) > 400 {
		text = string(cut[:200]) + " … " + string(cut[len(cut)-150:])
	}
	return text
}

func (s *series) closeAll() {
	for _, p := range s.planes {
		p.close()
	}
}

// describe adds the planes to the report's subjects.
func (s *series) describe(baselines []string) {
	for _, p := range s.planes {
		sub, _ := findSubject(p.subject)
		if slices.ContainsFunc(s.report.Subjects, func(r report.Subject) bool { return r.Name == p.subject }) {
			continue
		}
		if sub.name == Veth && p.setup.line.Name != "" {
			sub.title = "bare TCP"
		} else if sub.name == Veth && p.setup.real != nil {
			sub.title = "the bare link"
		}
		s.report.Subjects = append(s.report.Subjects, report.Subject{
			Name: sub.name, Title: sub.title, Kind: sub.kind, Version: sub.version(), Options: p.options, MTU: p.mtu,
			Baseline: slices.Contains(baselines, sub.name), Sealed: sub.sealed,
		})
		if len(s.report.Settings.Offloads) == 0 {
			s.report.Settings.Offloads = p.offloads
		}
	}
}

// noICMP reports whether a plane needs datagrams to measure round trips. All planes
// then use them.
func (s *series) noICMP() bool {
	return slices.ContainsFunc(s.planes, func(p *plane) bool { return p.noICMP })
}

// unique returns list without duplicates. Each entry makes a benchmark, and a
// report must not have the same one twice.
func unique[T comparable](list []T) (out []T) {
	for _, v := range list {
		if !slices.Contains(out, v) {
			out = append(out, v)
		}
	}
	return out
}

func number(n int) string { return strconv.Itoa(n) }
