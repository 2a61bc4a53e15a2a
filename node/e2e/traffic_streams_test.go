package e2e

import (
	"fmt"
	"net"
	"os"
	"regexp"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestStreams draws histories for both ends of a TCP connection, and plays each on every way of TestWays and on a bare
// kernel connection. Every byte has to arrive, and both ends have to see what they see on the bare connection. Only
// an urgent byte may reset both ends instead, on a way through gVisor. Each phase has other lines.
//
//	OVND_SEED       chooses other histories
//	OVND_HISTORIES  the number of histories, which the phases share; each makes a connection on each way
//	OVND_WAYS       a regular expression for the names of the ways to keep
//	OVND_PHASES     the same for the phases
//	OVND_KINDS      the same for the kinds of histories
//	OVND_HISTORY    the number of a failed history, which then runs OVND_HISTORIES times on the lines of its phase
//	OVND_AT_ONCE    the number of connections that are open at once
func TestStreams(t *testing.T) {
	tier.CI(t)
	searchStreams(t, 120)
}

// TestMoreStreams is TestStreams with more histories. In the tier soak it makes 100,000 connections, and limits the time of a reset.
func TestMoreStreams(t *testing.T) {
	tier.Full(t)
	histories := 1000
	if tier.Soaking() {
		histories = 6000
	}
	searchStreams(t, histories)
}

const (
	// streamsPerPhase is the range of each phase's numbers, so that a history's number tells its phase.
	streamsPerPhase = 1_000_000
	// resetLimit is the promise of docs/reference/tcp.md.
	resetLimit = 2 * time.Second
	// resetFrame is more than the bytes of a frame with a reset, in any encapsulation.
	resetFrame = 250
	// lateReset is the only finding of which a few are allowed: on a busy machine, full queues drop resets.
	lateReset = "the reset is late"
)

// A streamPhase is a set of histories, and the lines that they run on.
type streamPhase struct {
	name    string
	deck    []streamKind
	percent int // of the histories
	least   int // histories: enough for each kind in both roles
	line    lab.Impairment
	// far has the machines behind such a line. A phase has at least those of the one before.
	far []string
}

func streamPhases() []streamPhase {
	const delay = 3 * time.Millisecond // stacklink takes over from gVisor at a round trip of 5 ms
	all := streamDeck(streamKinds)
	// A kernel does not repeat a reset that was lost.
	orderly := slices.DeleteFunc(slices.Clone(all), func(k streamKind) bool { return k.resets || k.urgent })
	// At first the clients outside stay near, so that their data reaches a node faster than it can leave.
	nodes := []string{"back", "bare", "laptop", "pod1", "kernel"}
	everybody := append(slices.Clone(nodes), "outside")
	return []streamPhase{
		{"clean", all, 58, 2 * len(streamKinds), lab.Impairment{}, nil},
		{"delay", all, 15, 2 * len(streamKinds), lab.Impairment{Delay: delay}, nodes},
		{"pool", streamDeck(pooledKinds), 1, 18, lab.Impairment{Delay: 2 * delay}, nodes},
		{"loss of data", all, 14, 2 * len(streamKinds), lab.Impairment{Delay: delay, Loss: 0.01, Spare: resetFrame}, everybody},
		{"loss of any packet", orderly, 6, 10, lab.Impairment{Delay: delay, Loss: 0.02}, everybody},
		{"loss without delay", all, 6, len(streamKinds), lab.Impairment{Loss: 0.01, Spare: resetFrame}, everybody},
	}
}

// A streamSearch plays histories on the ways of a swarm.
type streamSearch struct {
	*waySwarm
	seed        uint64
	ways        []*wayLine
	servers     *serverSockets
	loopback    *lab.Host // of the bare connections
	lines       map[string]*lab.ImpairedLink
	connections int
	running     sync.WaitGroup // of all phases

	mu         sync.Mutex
	slowest    time.Duration // of the resets that were not late
	slowestWay string
	findings   map[streamFinding]*streamExample
}

// searchStreams runs alone, because it keeps two cores busy, and takes a stream that rests for stallLimit for a fault.
func searchStreams(t *testing.T, histories int) {
	needsOrdinaryUser(t, "its sidecars must not be allowed to add devices")
	began := time.Now()
	s := newStreamSearch(t)
	t.Logf("the swarm's start: %v", time.Since(began).Round(100*time.Millisecond))
	defer s.report()
	defer s.running.Wait()
	for i, phase := range streamPhases() {
		if chosen := s.chooseHistories(i, phase, histories); len(chosen) > 0 {
			s.impair(phase)
			s.play(phase, chosen)
		}
	}
}

func newStreamSearch(t *testing.T) *streamSearch {
	m := newWayMatrix(newWaySwarm(t))
	return &streamSearch{
		waySwarm: m.waySwarm, seed: chosenSeed(), servers: newServerSockets(t, m.journal), loopback: m.net.lab.Host("loopback"),
		ways:  m.only(func(l *wayLine) bool { return l.proto == "tcp" && !l.broken && isChosen("OVND_WAYS", l.name) }).lines,
		lines: make(map[string]*lab.ImpairedLink), findings: make(map[streamFinding]*streamExample),
	}
}

func isChosen(variable, name string) bool {
	return regexp.MustCompile(os.Getenv(variable)).MatchString(name)
}

// chooseHistories returns a phase's share of the histories.
func (s *streamSearch) chooseHistories(index int, phase streamPhase, usual int) (chosen []streamHistory) {
	first := (index + 1) * streamsPerPhase
	if os.Getenv("OVND_HISTORY") != "" {
		if number := chosenNumber(s.t, "OVND_HISTORY", 0); number/streamsPerPhase == index+1 {
			return slices.Repeat([]streamHistory{drawStreamHistory(s.seed, number, phase)}, chosenNumber(s.t, "OVND_HISTORIES", 1))
		}
		return nil
	}
	for i := range max(chosenNumber(s.t, "OVND_HISTORIES", usual)*phase.percent/100, phase.least) {
		if h := drawStreamHistory(s.seed, first+i, phase); isChosen("OVND_PHASES", phase.name) && isChosen("OVND_KINDS", h.kind.name) {
			chosen = append(chosen, h)
		}
	}
	return chosen
}

func (s *streamSearch) impair(phase streamPhase) {
	for i, name := range phase.far {
		if s.lines[name] == nil {
			s.lines[name] = s.net.impairLine(name)
		}
		s.lines[name].Set(phase.line, s.seed+uint64(i))
	}
}

// impairLine puts a link of this process between a machine and the internet. Until then the kernel alone carries its packets.
func (i *internet) impairLine(name string) *lab.ImpairedLink {
	line := i.machines[name].line
	near, far := lab.End{Host: i.core, Name: line + "near"}, lab.End{Host: i.core, Name: line + "far"}
	link := i.lab.ImpairedVeth(1500, near, far, lab.Impairment{})
	i.core.Bridge(line+"br", line, far.Name)
	i.core.AddPorts("br0", near.Name)
	return link
}

// play runs each history on each way. It does not wait for connections whose reset is overdue.
func (s *streamSearch) play(phase streamPhase, histories []streamHistory) {
	began := time.Now()
	slots := make(chan struct{}, chosenNumber(s.t, "OVND_AT_ONCE", 128))
	for _, h := range histories {
		reference := sync.OnceValue(func() string { return s.playBare(phase, h) })
		for _, way := range s.ways {
			if h.kind.race && (!way.viaGVisor || !way.viaFront) {
				continue
			}
			s.connections++
			slots <- struct{}{}
			release := sync.OnceFunc(func() { <-slots })
			s.running.Go(func() {
				defer release()
				s.playOn(way, phase, h, reference, release)
			})
		}
	}
	for range cap(slots) {
		slots <- struct{}{}
	}
	s.t.Logf("%s: %d histories in %v", phase.name, len(histories), time.Since(began).Round(100*time.Millisecond))
}

// playBare returns the outcome of a history on a connection that only the kernel carries.
func (s *streamSearch) playBare(phase streamPhase, h streamHistory) string {
	const way = "a bare connection, so the test is wrong"
	var conns [2]*net.TCPConn
	if err := s.loopback.Do(func() (err error) { conns, err = connectLoopback(); return err }); err != nil {
		s.record(way, phase, h, streamFailure{"no connection", err.Error()})
		return err.Error()
	}
	run := runStream(h, conns, func() {})
	if run.failure.kind != "" {
		s.record(way, phase, h, run.failure)
	}
	return run.outcome()
}

func connectLoopback() (conns [2]*net.TCPConn, err error) {
	l, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return conns, err
	}
	defer l.Close()
	if conns[0], err = net.DialTCP("tcp4", nil, l.Addr().(*net.TCPAddr)); err == nil {
		conns[1], err = l.AcceptTCP()
	}
	return conns, err
}

func (s *streamSearch) playOn(way *wayLine, phase streamPhase, h streamHistory, reference func() string, idle func()) {
	conns, err := s.servers.connect(way)
	if err != nil {
		s.record(way.name, phase, h, streamFailure{"no connection", err.Error()})
		return
	}
	switch run := runStream(h, conns, idle); {
	case run.failure.kind != "":
		s.record(way.name, phase, h, run.failure)
	case h.kind.urgent && way.viaGVisor && run.bothWereReset():
	case run.outcome() != reference():
		detail := fmt.Sprintf("%s; on a bare connection %s; %s", run.outcome(), reference(), run.positions())
		s.record(way.name, phase, h, streamFailure{"the ends differ from the kernel's", detail})
	case run.resetTook > stallLimit, tier.Soaking() && phase.line.Loss == 0 && run.resetTook > resetLimit:
		s.record(way.name, phase, h, streamFailure{lateReset, run.resetTook.String()})
	default:
		s.timeReset(fmt.Sprintf("%s, history %d, %s", way.name, h.number, h.kind.name), run.resetTook)
	}
}
