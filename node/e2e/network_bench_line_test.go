package e2e

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	results "github.com/ovnd/ovnd/bench/report"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A knownLine has rates in Mbit/s, and the delay and queue below.
type knownLine struct{ down, up float64 }

const knownDelay, knownQueue = 2 * time.Millisecond, 20 * time.Millisecond

func TestBenchPeerOnAsymmetricLine(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	line := knownLine{10, 4}
	laptop, peer := line.toPeer(t)
	r := line.measure(t, laptop, peer+" --subject= -b veth --test tcp,udp --time 1s")
	if b := r.Benchmarks; len(b) < 2 || b[0].Title != "TCP, one flow, to the peer" || b[1].Title != "TCP, one flow, from the peer" {
		t.Errorf("the report does not name both directions: %+v", b)
	}
	if notes := fmt.Sprint(r.Notes); !strings.Contains(notes, "lower --udp-rate") {
		t.Errorf("the notes do not say that UDP would flood the line: %s", notes)
	}
}

// TestBenchOnKnownLines checks all figures and intervals, with a peer and on an imitated line.
func TestBenchOnKnownLines(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for _, line := range []knownLine{{10, 10}, {100, 100}, {100, 10}} {
		t.Run(fmt.Sprintf("%g down, %g up", line.down, line.up), func(t *testing.T) {
			laptop, peer := line.toPeer(t)
			const options = " --subject ovnd-aes-256-gcm --baseline= --time 1s --udp-rate 500 --sizes 1000 --test "
			for _, tests := range []string{"tcp", "tcp-many,tcp-both", "upload,download", "udp,connect,rr,rtt-idle,rtt-full"} {
				line.measure(t, laptop, peer+options+tests)
			}
			laptop.env = append(laptop.env, "OVND_LAB=") // the benchmark makes its own lab, inside that of the test
			imitated := fmt.Sprintf("--link wire --rate %g/%g --delay %v --queue %v", line.down, line.up, knownDelay, knownQueue)
			line.measure(t, laptop, imitated+options+"tcp,download,loss-search")
		})
	}
}

// toPeer returns a machine at one end of the line, and the options that lead to the second address of a peer at the other.
func (k knownLine) toPeer(t *testing.T) (*node, string) {
	lab.Program(t, "sshd")
	needsOrdinaryUser(t, "sshd runs as the node's user")
	l := lab.New(t)
	near, far := l.Host("laptop"), l.Host("server")
	l.ImpairedVeth(1500, lab.End{Host: near, Name: "eth0", Addrs: []string{"192.0.2.1/24"}},
		lab.End{Host: far, Name: "eth0", Addrs: []string{"192.0.2.2/24", "192.0.2.3/24"}},
		lab.Impairment{Down: k.down * 1e6, Up: k.up * 1e6, Delay: knownDelay, Queue: knownQueue})
	laptop := newNode(t, near, "laptop", "192.0.2.1")
	serveSSH(t, newNode(t, far, "server", "192.0.2.2"), laptop)
	return laptop, "--peer ssh://me@192.0.2.2:2222 --peer-addr 192.0.2.3"
}

// measure returns a report that fits the line. After a pause of the machine the line delivers its backlog
// at once, so a run may be repeated. A wrong calculation is wrong each time.
func (k knownLine) measure(t *testing.T, n *node, options string) *results.Report {
	t.Helper()
	for range 8 {
		run := n.run(strings.Fields("bench path --json --rounds 1 --congestion reno " + options)...)
		r, err := results.Read(strings.NewReader(run.stdout))
		if err != nil {
			t.Fatalf("%v: %+v", err, run)
		}
		if run.code != 0 { // a round has failed, as the search for a rate without loss can on a busy machine
			err = fmt.Errorf("exit %d: %s", run.code, run.stderr)
		}
		for _, b := range r.Benchmarks {
			for _, res := range b.Results {
				err = errors.Join(err, k.check(&b, res.Rounds[0]))
			}
		}
		if err == nil {
			return r
		}
		t.Log(err)
	}
	t.Fatalf("no run with %s fits the line", options)
	return nil
}

func (k knownLine) check(b *results.Benchmark, round results.Round) (err error) {
	if round.Failed != "" {
		return errors.New(round.Failed)
	}
	expect := func(what string, v, least, most float64) {
		if !(v >= least && v <= most) {
			err = errors.Join(err, fmt.Errorf("%s: %s is %g, want %g to %g", b.Title, what, v, least, most))
		}
	}
	for _, m := range b.Metrics {
		least, most := k.bounds(b.Name, m)
		if v, ok := round.Values[m.Name]; ok {
			expect(m.Name, v, least, most)
		}
	}
	for _, in := range round.Intervals {
		// After a loss TCP holds back the data of up to two round trips, which then counts for the next interval.
		_, most := k.bounds(b.Name, b.Metrics[0])
		expect("an interval", slices.Max(in.Values), 0, most*(1+2*(knownQueue+2*knownDelay).Seconds()/in.Seconds))
		mean := 0.0
		for _, v := range in.Values {
			mean += v / float64(len(in.Values))
		}
		expect("the intervals' mean", mean, 0.98*round.Values[in.Metric], 1.02*round.Values[in.Metric])
	}
	return err
}

// bounds returns the values that the line allows for a metric.
func (k knownLine) bounds(test string, m results.Metric) (least, most float64) {
	rate, rtt := k.up, 2*knownDelay.Seconds()
	switch {
	case test == "download", strings.HasSuffix(test, "-reverse"), m.Name == "backward":
		rate = k.down
	case test == "tcp-both" && m.Name == "throughput":
		rate += k.down
	}
	// Only an idle machine surely fills the line, and only if no flow in the other direction delays the acknowledgments.
	filled, slowest := 0.0, math.Inf(1)
	if tier.Soaking() && test != "tcp-both" {
		filled, slowest = 0.8, 1
	}
	const kbitPerDatagram, connections = 8, 16
	bounds := map[string][2]float64{ // by name, or else by unit
		"Gbit/s":   {filled * rate / 1e3, rate / 1e3},
		"Mbit/s":   {filled * rate, rate},
		"ndr":      {0, rate / kbitPerDatagram},
		"pdr":      {filled * rate / kbitPerDatagram, rate / kbitPerDatagram},
		"received": {filled * 0.5, 0.53},
		"offered":  {filled * 0.5, 0.53},
		"answered": {filled / 2 / rtt, 1 / rtt},
		"opened":   {filled / rtt, connections / rtt},
		"µs":       {rtt * 1e6, slowest * 1e6},
		"ms":       {rtt * 1e3, slowest * 1e3},
		"%":        {0, 100},
	}
	for _, key := range []string{m.Name, m.Unit} {
		if b, ok := bounds[key]; ok {
			return b[0], b[1]
		}
	}
	return 0, math.Inf(1) // a cost, which the line does not determine
}
