package discovery

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

const (
	// healingLimit is the promise: the time after the last fault in which all tables become right.
	healingLimit = 10 * time.Second
	// calmTime is how long the tables are watched, because old news may come back.
	calmTime = 15 * time.Second
	// detectionTime is enough for the nodes that are awake to notice that one has gone for good.
	detectionTime = 90 * time.Second
	pollGap       = 500 * time.Millisecond
)

// A history is what happens to a swarm. A calm precedes and follows it.
type history struct {
	Nodes, Managers int
	Talking         bool
	Events          []event
}

// An event is an action, and the time until the next one. An action that is impossible at that moment does nothing.
type event struct {
	Action              string
	Node, Network, Host int
	Then                time.Duration
}

// GoString returns the history as TestFoundHistories has them.
func (h history) GoString() string {
	lines := make([]string, len(h.Events))
	for i, e := range h.Events {
		lines[i] = fmt.Sprintf("%s %d %d %d %v", e.Action, e.Node%h.Nodes, e.Network, e.Host, e.Then)
	}
	return fmt.Sprintf("{%d, %d, %q}, talking: %t", h.Nodes, h.Managers, strings.Join(lines, "; "), h.Talking)
}

// histories draws the frequent actions and the short times more often. The longest time is more than the half hour
// for which NetworkDB remembers a deletion.
func histories() *rapid.Generator[history] {
	const actions = "task task task task client client end end end end drain service cut cut cut pause sleep sleep split loss return " +
		"restart stop crash kill vanish remove rotate backup restore calm calm"
	times := slices.Repeat([]time.Duration{0, 0, 100, 300, 1000, 1000, 2000, 3000, 3000, 6000, 12_000, 40_000}, 12)
	times = append(times, 200_000, 200_000, 1_900_000)
	events := rapid.Custom(func(t *rapid.T) event {
		return event{
			Action: evenly(t, strings.Fields(actions)), Node: evenly(t, []int{0, 1, 2, 3, 4, 5, 6, 7}),
			Network: evenly(t, []int{1, 2, 2, 3}), Host: evenly(t, []int{1, 2, 3}), Then: evenly(t, times) * time.Millisecond,
		}
	})
	return rapid.Custom(func(t *rapid.T) history {
		h := history{Nodes: rapid.IntRange(3, 8).Draw(t, "nodes"), Managers: evenly(t, []int{1, 1, 3}), Talking: rapid.Bool().Draw(t, "talking")}
		for _, e := range rapid.SliceOfN(events, 6, 8).Draw(t, "first tasks") {
			h.Events = append(h.Events, event{"task", e.Node, e.Network, e.Host, time.Second})
		}
		for range 4 { // rapid's lists are short on average
			h.Events = append(h.Events, rapid.SliceOfN(events, 0, 15).Draw(t, "events")...)
		}
		return h
	})
}

// evenly draws each value equally often, and shrinks to the first one. rapid's own draws prefer the ends of a range.
func evenly[T any](t *rapid.T, values []T) T {
	i := 0
	for range 10 {
		if i *= 2; rapid.Bool().Draw(t, "bit") {
			i++
		}
	}
	return values[i%len(values)]
}

// TestHistories searches for a history after which some node's tables stay wrong. It has 3 to 8 nodes, and compares
// all tables with a model after each quiet period. OVND_SEED chooses other histories.
func TestHistories(t *testing.T) {
	searchHistories(t, "15")
}

func TestMoreHistories(t *testing.T) {
	tier.Full(t)
	count := "300"
	if tier.Soaking() {
		count = "10000"
	}
	searchHistories(t, count)
}

// searchHistories sets flags of rapid, so its tests cannot run in parallel.
func searchHistories(t *testing.T, count string) {
	for name, value := range map[string]string{"checks": count, "seed": cmp.Or(os.Getenv("OVND_SEED"), "1"), "nofailfile": "true"} {
		if err := flag.Set("rapid."+name, value); err != nil {
			t.Fatal(err)
		}
	}
	var slowest time.Duration
	attempts, calms := 1, 0
	rapid.Check(t, func(rt *rapid.T) {
		h := histories().Draw(rt, "history")
		for i := 0; i < attempts; i++ {
			r := h.play(t)
			slowest, calms = max(slowest, r.slowest), calms+r.calms
			if r.err != nil {
				attempts = 8 // gossip chooses its peers at random, so a history does not fail each time
				rt.Fatalf("%v\n%s", r.err, r.log)
			}
		}
	})
	t.Logf("%d calms; the slowest healing took %v", calms, slowest)
}

// An outcome is the result of one history.
type outcome struct {
	calms   int
	slowest time.Duration
	err     error
	log     string // the end of all nodes' logs, after an error
}

// play lets a history happen in virtual time.
func (h history) play(t *testing.T) (r outcome) {
	synctest.Test(t, func(t *testing.T) {
		s := newModelSwarm(t, h.Nodes, h.Managers, h.Talking)
		defer s.close()
		calm := event{Action: "calm"}
		for i, e := range slices.Concat([]event{calm}, h.Events, []event{calm}) {
			m := s.machines[e.Node%h.Nodes]
			fmt.Fprintf(&s.log, "time=%s EVENT %d %+v of %s at %s\n", time.Now().Format(time.RFC3339Nano), i, e, m.id, m.addr)
			if e.Action == "calm" || e.Action == "restore" && s.backup != nil {
				took, err := s.calm()
				r.calms, r.slowest = r.calms+1, max(r.slowest, took)
				if err != nil {
					r.err, r.log = fmt.Errorf("event %d: %w", i, err), lastLines(s.log.String(), 60)
					return
				}
			}
			s.act(e, m)
			s.pass(e.Then)
		}
	})
	return r
}

func lastLines(text string, count int) string {
	lines := strings.Split(text, "\n")
	return strings.Join(lines[max(len(lines)-count, 0):], "\n")
}

// calm ends all faults, and returns the time after which all tables stayed right.
func (s *modelSwarm) calm() (took time.Duration, err error) {
	s.net.setLoss(0)
	for _, m := range s.machines {
		s.net.mend(m.addr)
		s.start(m)
	}
	began := time.Now()
	for time.Since(began) < calmTime {
		s.pass(pollGap)
		wrong := s.differences(began)
		if wrong == nil {
			continue
		}
		if took = time.Since(began) + pollGap; took > healingLimit {
			return took, fmt.Errorf("%v after the last fault:\n%w", time.Since(began), wrong)
		}
	}
	return took, nil
}

func (s *modelSwarm) act(e event, m *machine) {
	switch e.Action {
	case "task", "client":
		s.addEndpoint(m, e)
	case "end", "drain":
		s.changeEndpoint(e)
	case "service":
		s.toggleService(fmt.Sprint("service", e.Host))
	case "cut":
		s.net.setSide(m.addr, 2+e.Node)
	case "pause":
		s.net.freeze(m.addr)
	case "sleep":
		s.net.freeze(m.addr)
		s.net.setSide(m.addr, 2+e.Node)
	case "split":
		for i := range e.Host + 1 {
			s.net.setSide(s.machines[(e.Node+i)%len(s.machines)].addr, 1)
		}
	case "loss":
		s.net.setLoss(0.15 * float64(e.Host))
	case "return":
		s.net.mend(m.addr)
		s.start(m)
	case "stop":
		s.stop(m)
	case "kill":
		s.kill(m)
	case "restart":
		s.stop(m)
		s.start(m)
	case "crash":
		s.kill(m)
		s.start(m)
	case "vanish":
		if s.isSpare(m) && !s.net.isFrozen(m.addr) {
			s.kill(m)
			m.vanished = true
			s.pass(detectionTime)
		}
	case "remove":
		if s.isSpare(m) && s.isAwake(s.machines[0]) {
			s.expel(m)
		}
	case "rotate":
		s.rotations = max(s.rotations, 1)
	case "backup":
		s.backup = new(s.decisions)
	case "restore":
		s.restore(e.Host == 1)
	}
}

// isSpare reports whether a node is a worker, and the swarm has two members without it.
func (s *modelSwarm) isSpare(m *machine) bool {
	return slices.Index(s.members(), m) >= s.managers && len(s.members()) > 2
}

// holderOf returns the member that has an endpoint with the address of an event, or nil.
func (s *modelSwarm) holderOf(e event) (*machine, directory.Endpoint) {
	for _, m := range s.members() {
		if ep, ok := m.endpoints[testEP(e.Network, e.Host).Addr]; ok {
			return m, ep
		}
	}
	return nil, directory.Endpoint{}
}

// addEndpoint gives an address to a new endpoint, and ends the one that had it.
func (s *modelSwarm) addEndpoint(m *machine, e event) {
	holder, old := s.holderOf(e)
	if !s.isAwake(m) || m.expelled || holder != nil && s.net.isFrozen(holder.addr) {
		return
	}
	if holder != nil {
		s.withdraw(holder, old)
	}
	s.lastID++
	ep := testEP(e.Network, e.Host)
	ep.ID, ep.Name, ep.ClientOnly = fmt.Sprintf("%064d", s.lastID*7919%1000), fmt.Sprint("task", s.lastID), e.Action == "client"
	if !ep.ClientOnly {
		ep.ServiceID, ep.ServiceName, ep.VIP = "web", "web", testEP(e.Network, 200).Addr
	}
	s.announce(m, ep)
}

func (s *modelSwarm) changeEndpoint(e event) {
	switch holder, ep := s.holderOf(e); {
	case holder == nil || s.net.isFrozen(holder.addr):
	case e.Action == "end":
		s.withdraw(holder, ep)
	default:
		ep.Disabled = true
		s.announce(holder, ep)
	}
}

// toggleService creates a service without tasks on all networks, or removes it.
func (s *modelSwarm) toggleService(name string) {
	others := slices.DeleteFunc(slices.Clone(s.services), func(service ServiceNames) bool { return service.Name == name })
	if len(others) == len(s.services) {
		networks := make(map[string][]string)
		for _, n := range historyNetworks {
			networks[n.ID] = nil
		}
		others = append(others, ServiceNames{ID: name, Name: name, Networks: networks})
	}
	s.services = others
}

// restore replaces the leader by one from the backup, with an empty state directory and without tasks.
func (s *modelSwarm) restore(moves bool) {
	leader := s.machines[0]
	if s.backup == nil || s.managers > 1 {
		return
	}
	s.kill(leader)
	s.pass(detectionTime)
	for _, ep := range leader.endpoints {
		if ep.Kind == directory.Task {
			s.withdraw(leader, ep)
		}
	}
	if leader.dir = s.t.TempDir(); moves {
		leader.addr = freshAddr()
	}
	shift := s.shift + 1<<16
	s.decisions, s.rotations = *s.backup, 0
	s.shift, s.entry = shift, []string{leader.addr.String()}
	leader.told = s.decisions
	s.start(leader)
}
