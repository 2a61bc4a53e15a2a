package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/ovnd/ovnd/bench/report"
	"github.com/ovnd/ovnd/bench/traffic"
	"github.com/ovnd/ovnd/internal/lab"
)

// PathConfig configures RunPath.
type PathConfig struct {
	Timing
	Subjects  []string // of ovnd; each must be one of Own
	Baselines []string // to compare them with; each must be one of Baselines
	Tests     []string // each must be one of PathTests; empty: DefaultPathTests, or DefaultLineTests with Lines

	MTUs     []int         // of the underlay in bytes; each is a series of its own
	Workers  []int         // of ovnd's data planes; each is a series of its own; empty: the default number
	Flows    int           // of the test with several TCP flows
	UDPRate  int           // datagrams per second of the tests at a fixed rate
	Sizes    []int         // UDP payloads in bytes, for those tests and for loss searches
	Mixes    []string      // like Sizes, with several payloads in one test: "imix", or a range such as "48-80"
	UDPFlows int           // of those tests; 0: one
	Trial    time.Duration // of a loss search; 0: a quarter of the window

	Peer *Peer // nil: both ends are on this machine

	Link string // between the hosts, one of Links; empty: LinkVeth, or LinkWire with Lines
	// Impairment is the rate, loss, delay and reordering of the link, in a run without Lines.
	Impairment lab.Impairment
	Lines      []Line // each is a series of its own
	Seed       uint64 // selects the packets that are lost and reordered in each round
	Parallel   int    // subjects that upload or download at the same time; 0: as many as leave CPU time to spare

	// SocketBuffer limits the buffers of subjects in user space in bytes, as net.core.rmem_max and wmem_max would; 0: those alone.
	SocketBuffer int64

	IPv6       bool   // underlay address family
	Congestion string // TCP congestion control of all flows
	Verify     bool   // compare every received byte with the one sent
	IPerf3     bool   // measure TCP with iperf3 too

	Command  string // command line that repeats the run, for the report
	Progress Progress
}

// Kinds of links between the two hosts.
const (
	LinkVeth = "veth" // passes super-packets on whole
	LinkWire = "wire" // splits and joins segments, as network cards do
	LinkNAT  = "nat"  // like LinkWire, with a router between the hosts
)

// Links lists the kinds of links.
var Links = []string{LinkVeth, LinkWire, LinkNAT}

// Names of the tests of a path.
const (
	TestTCP       = "tcp"         // one flow, in one direction after the other
	TestTCPMany   = "tcp-many"    // PathConfig.Flows flows, likewise
	TestTCPBoth   = "tcp-both"    // one flow in each direction at the same time
	TestUDP       = "udp"         // at a fixed rate, for each size
	TestSearch    = "loss-search" // NDR and PDR, for each size
	TestConnect   = "connect"     // new connections; the server sends first
	TestRequest   = "request"     // new connections; the client sends first
	TestRTT       = "rtt-idle"
	TestRTTHalf   = "rtt-half"
	TestRTTFull   = "rtt-full"
	TestUpload    = "upload"   // from the first byte, with small requests beside it
	TestDownload  = "download" // the same from b to a
	testCrossName = "iperf3"
	testFanOut    = "fan-out" // NDR and PDR of multicast

	// Small requests on open connections.
	testRR      = "rr"       // one connection
	testRRMany  = "rr-many"  // 8 and 64
	testRRPaced = "rr-paced" // one, at a fixed rate
	testRRFull  = "rr-full"  // one, beside a TCP flow
)

// DefaultSubjects are the subjects of ovnd that a run measures by default.
var DefaultSubjects = []string{Ovnd, OvndChaCha, OvndAES}

// PathTests are all tests of a path, in the order in which they run.
// DefaultPathTests are those that run by default.
var (
	PathTests        = []string{TestTCP, TestTCPMany, TestTCPBoth, TestUDP, TestSearch, testFanOut, TestConnect, TestRequest, testRR, testRRMany, testRRPaced, testRRFull, TestRTT, TestRTTHalf, TestRTTFull, TestUpload, TestDownload}
	DefaultPathTests = []string{TestTCP, TestTCPMany, TestTCPBoth, TestUDP, TestSearch, testRR, TestRTT, TestRTTHalf, TestRTTFull}
)

// Check returns an error that names the first invalid field. It fills in defaults.
func (c *PathConfig) Check() error {
	if err := c.check(leastWindow); err != nil {
		return err
	}
	c.fillDefaults()
	for _, list := range []struct {
		what     string
		got, all []string
	}{
		{"--subject", c.Subjects, Own()},
		{"--baseline", c.Baselines, append(Baselines(), Own()...)},
		{"--test", c.Tests, PathTests},
		{"--link", []string{c.Link}, Links},
	} {
		for _, name := range list.got {
			if !slices.Contains(list.all, name) {
				return fmt.Errorf("%s: unknown %q: choose from %s", list.what, name, strings.Join(list.all, ", "))
			}
		}
	}
	if len(c.Subjects)+len(c.Baselines) == 0 || len(c.MTUs) == 0 {
		return errors.New("nothing to measure: give --subject and --mtu a value")
	}
	if err := checkCongestion(c.Congestion); err != nil {
		return err
	}
	c.Tests, c.MTUs, c.Workers, c.Sizes = unique(c.Tests), unique(c.MTUs), unique(c.Workers), unique(c.Sizes)
	c.Mixes = unique(c.Mixes)
	if err := c.checkPeer(); err != nil {
		return err
	}
	if err := c.checkLines(); err != nil {
		return err
	}
	return c.checkNumbers()
}

func (c *PathConfig) fillDefaults() {
	tests, link := DefaultPathTests, LinkVeth
	if len(c.Lines) > 0 {
		tests, link = DefaultLineTests, LinkWire
	}
	if len(c.Tests) == 0 {
		c.Tests = tests
	}
	if len(c.Workers) == 0 {
		c.Workers = []int{0}
	}
	if len(c.Sizes)+len(c.Mixes) == 0 {
		c.Sizes = []int{64}
	}
	c.Link = cmp.Or(c.Link, link)
}

// checkCongestion reports an unknown congestion control before any flow fails with
// it.
func checkCongestion(name string) error {
	known, err := os.ReadFile("/proc/sys/net/ipv4/tcp_available_congestion_control")
	if err != nil || slices.Contains(strings.Fields(string(known)), name) {
		return nil // unknown here: the flows will report an error
	}
	return fmt.Errorf("--congestion: unknown %q: this kernel has %s", name, strings.Join(strings.Fields(string(known)), ", "))
}

func (c *PathConfig) checkNumbers() error {
	if c.IPv6 && c.Link == LinkNAT {
		return errors.New("--ipv6 cannot be combined with --link nat")
	}
	for _, mtu := range c.MTUs {
		if mtu < 1400 || mtu > 65535 {
			return fmt.Errorf("--mtu %d: must be 1400 to 65535", mtu)
		}
	}
	for _, n := range c.Workers {
		if n < 0 || n > 64 {
			return fmt.Errorf("--workers %d: must be 1 to 64", n)
		}
	}
	if size := cmp.Or(c.SocketBuffer, passBuffer); size < 64<<10 || size > 1<<30 {
		return fmt.Errorf("--socket-buffer %d: must be 64k to 1g", size)
	}
	largest := largestPayload(slices.Max(c.MTUs))
	for _, name := range c.Mixes {
		if _, err := parseMix(name, largest); err != nil {
			return err
		}
	}
	if c.UDPFlows < 0 || c.UDPFlows > 1024 {
		return fmt.Errorf("--udp-flows %d: must be 1 to 1024", c.UDPFlows)
	}
	if c.Trial != 0 && (c.Trial < leastWindow || c.Trial > 10*time.Minute) {
		return fmt.Errorf("--trial %v: must be %v to 10m", c.Trial, leastWindow)
	}
	for _, size := range c.Sizes {
		if size < traffic.MinDatagram || size > largest {
			return fmt.Errorf("--sizes %d: must be %d to %d with --mtu %d", size, traffic.MinDatagram, largest, slices.Max(c.MTUs))
		}
	}
	if c.Flows < 2 || c.Flows > 1024 {
		return fmt.Errorf("--flows %d: must be 2 to 1024", c.Flows)
	}
	if c.UDPRate < 100 || c.UDPRate > 10_000_000 {
		return fmt.Errorf("--udp-rate %d: must be 100 to 10000000 datagrams a second", c.UDPRate)
	}
	return nil
}

// RunPath builds the subjects' planes and measures them. The calling program must
// have called lab.Enter unless the run has a [Peer], and its children must call [RunChild]. With an error (the
// run was stopped, a subject of ovnd failed, or received data was wrong) it also
// returns a report of what was measured.
func RunPath(ctx context.Context, cfg PathConfig) (*report.Report, error) {
	return runPlanes(ctx, "path", cfg)
}

func runPlanes(ctx context.Context, group string, cfg PathConfig) (*report.Report, error) {
	if err := cfg.Check(); err != nil {
		return nil, err
	}
	r := newReport(cfg.Command, cfg.Timing)
	r.Settings.Congestion, r.Settings.Integrity = cfg.Congestion, cfg.Verify
	r.Settings.Underlay, r.Settings.Link = "ipv4", cfg.Link
	r.Settings.ReceiveBuffer, r.Settings.SendBuffer = largestBuffers(int(cfg.SocketBuffer))
	r.Settings.Impairment = cfg.describeLines()
	if cfg.IPv6 {
		r.Settings.Underlay = "ipv6"
	}
	if len(cfg.MTUs) == 1 {
		r.Settings.MTU = cfg.MTUs[0]
	}
	r.Settings.Generator = "ovnd"
	if cfg.IPerf3 {
		if _, err := exec.LookPath("iperf3"); err != nil {
			return nil, errors.New("iperf3 is not installed: install it, or leave out --iperf3")
		}
		r.Settings.Generator = "ovnd, checked by iperf3 " + programVersion("iperf3")
	}
	var failures []error
	var link *realLink
	if cfg.Peer != nil {
		var lost context.CancelCauseFunc
		ctx, lost = context.WithCancelCause(ctx)
		defer lost(nil)
		var err error
		if link, err = connect(ctx, cfg.Peer, cfg.MTUs[0], lost); err != nil {
			return nil, err
		}
		link.describe(r, cfg.MTUs[0])
		cfg.MTUs = []int{link.mtu}
	}
	setups := cfg.setups()
	for done, set := range setups {
		set.real = link
		s := &series{timing: cfg.Timing, progress: cfg.Progress, group: group, report: r, varies: cfg.varies(), params: set.params()}
		err := s.measure(ctx, &cfg, set, done, len(setups))
		failures = append(failures, s.failures...)
		if err != nil {
			failures = append(failures, err)
			break
		}
	}
	finish(ctx, r)
	return r, errors.Join(failures...)
}

// setups returns the settings of each series.
func (c *PathConfig) setups() (out []*setup) {
	for _, line := range c.lines() {
		for _, mtu := range c.MTUs {
			for _, workers := range c.Workers {
				out = append(out, &setup{
					mtu: mtu, link: c.Link, line: line, seed: c.Seed, parallel: c.Parallel, ipv6: c.IPv6, workers: workers,
					congestion: c.Congestion, verify: c.Verify, buffer: int(c.SocketBuffer),
				})
			}
		}
	}
	return out
}

// params returns the parameters of all benchmarks of a series.
func (s *setup) params() map[string]string {
	params := map[string]string{"mtu": number(s.mtu)}
	if s.workers > 0 {
		params["workers"] = number(s.workers)
	}
	if s.line.Name != "" {
		params["line"] = s.line.Name
	}
	return params
}

// varies returns the name of the parameter by which the series of a run differ.
func (c *PathConfig) varies() string {
	switch {
	case len(c.Workers) > 1:
		return "workers"
	case len(c.MTUs) > 1:
		return "mtu"
	}
	return ""
}

// measure opens the planes, runs the tests and closes the planes. done is the
// number of series already measured, all that of all series.
func (s *series) measure(ctx context.Context, cfg *PathConfig, set *setup, done, all int) error {
	defer s.closeAll()
	var names []string
	for _, sub := range subjects { // in the order of subjects
		if slices.Contains(cfg.Subjects, sub.name) || slices.Contains(cfg.Baselines, sub.name) {
			names = append(names, sub.name)
		}
	}
	if err := s.openAll(ctx, set, names); err != nil {
		return err
	}
	s.describe(cfg.Baselines)
	s.noteCongestion()
	s.tests = cfg.tests(s.noICMP(), set.mtu)
	s.noteSizes(cfg, set.mtu)
	each := len(s.tests) * len(s.planes) * s.timing.Rounds
	s.done, s.of = done*each, all*each
	flows := 1
	if slices.Contains(cfg.Tests, TestTCPMany) {
		flows = cfg.Flows
	}
	s.warmUp(ctx, flows)
	s.noteSkipped()
	return s.run(ctx)
}

// tests returns the tests of a series over an underlay with this MTU.
func (c *PathConfig) tests(noICMP bool, mtu int) (out []test) {
	loads, _ := c.loads(mtu)
	for _, name := range c.Tests {
		switch name {
		case TestTCP:
			out = append(out, bulkTests(1)...)
		case TestTCPMany:
			out = append(out, bulkTests(c.Flows)...)
		case TestTCPBoth:
			out = append(out, both())
		case TestUDP:
			for _, load := range loads {
				out = append(out, rate(load, c.UDPRate))
			}
		case TestSearch:
			for _, load := range loads {
				out = append(out, search(load, c.Trial))
			}
		case testFanOut:
			out = append(out, fanOut())
		case TestConnect, TestRequest:
			out = append(out, connects(name == TestRequest))
		case testRR:
			out = append(out, rr(1))
		case testRRMany:
			out = append(out, rr(8), rr(64))
		case testRRPaced:
			out = append(out, rrPaced())
		case testRRFull:
			out = append(out, rrFull())
		case TestRTT:
			out = append(out, roundTrips(idle, noICMP))
		case TestRTTHalf:
			out = append(out, roundTrips(half, noICMP))
		case TestRTTFull:
			out = append(out, roundTrips(full, noICMP))
		case TestUpload, TestDownload:
			out = append(out, transfer(name == TestDownload))
		}
	}
	if c.IPerf3 {
		out = append(out, iperf3())
	}
	return out
}

// noteCongestion corrects the report if a host could not be given the run's congestion control.
func (s *series) noteCongestion() {
	if set := s.planes[0].setup; set.congestion == "bbr" && set.link != LinkVeth && !set.isLimited() {
		s.note("BBR paces single segments on --link %s, which slows TCP outside a tunnel: use --congestion cubic", set.link)
	}
	for _, p := range s.planes {
		if p.congestionErr != nil {
			s.report.Settings.Congestion = p.setup.congestion + " in part"
			s.note("%s: uploads, downloads and the subject's own connections may use a machine's default congestion control: %v", p.subject, p.congestionErr)
		}
	}
}

// noteSizes adds notes about payloads that do not fit, and about short trials.
func (s *series) noteSizes(cfg *PathConfig, mtu int) {
	if !slices.Contains(cfg.Tests, TestUDP) && !slices.Contains(cfg.Tests, TestSearch) {
		return
	}
	_, tooLarge := cfg.loads(mtu)
	for _, name := range tooLarge {
		s.note("%s bytes of UDP payload do not fit MTU %d: not measured there", name, mtu)
	}
	if length := trialLength(cfg.Trial, cfg.Window, s.planes[0].setup.line.Queue); slices.Contains(cfg.Tests, TestSearch) && length < time.Second {
		s.note("buffers hide losses in trials of %v: give --trial 2s, or the 60s of RFC 2544", length)
	}
}
