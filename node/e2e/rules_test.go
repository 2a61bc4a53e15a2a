package e2e

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestRules changes random rules of services. After each change every client tries every port of every service,
// by name, VIP and address, and the results must be those of a model. Connections stay open across the changes.
func TestRules(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	for seed := range uint64(rounds(4)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { testRules(t, seed) })
	}
}

func testRules(t *testing.T, seed uint64) {
	s := newRuleSwarm(t, seed)
	s.converge(func(*ruleClient, probe, outcome) bool { return true })
	run := subtests(t, s.nodes[:]...)
	run("flow log without rules", s.flowLog)
	run("stalled node", s.stalledNode)
	tasks := s.tasks()
	names := slices.Sorted(maps.Keys(s.model))
	for _, i := range s.random.Perm(len(names)) {
		s.change(names[i], randomRules(s.random))
	}
	for range rounds(15) {
		s.changeAndRollBack(names[s.random.IntN(len(names))])
		s.change(names[s.random.IntN(len(names))], randomRules(s.random))
	}
	run("flow log with rules", s.flowLog)
	run("hostile client", s.hostileClient)
	run("ingress", s.ingress)
	run("gateway bridge", s.gatewayBridge)
	run("counters", s.counters)
	run("sealed", s.sealed)
	s.setAll(ruleModel{"shop_api": nil, "shop_db": nil, "api": nil, "web": nil})
	s.changeAndRollBack("shop_db") // its first and last rule
	if now := s.tasks(); now != tasks {
		t.Errorf("the tasks were\n%s\nand are\n%s", tasks, now)
	}
	run("new task", s.newTask)
	run("without a manager", s.withoutManager)
	s.checkEndTimes(t)
}

// change gives a service other rules, and checks all connections.
func (s *ruleSwarm) change(service string, rules modelRules) {
	s.m.t.Helper()
	s.setAll(ruleModel{service: rules})
}

// setAll is change for several services. A stack gets its rules by a deployment.
func (s *ruleSwarm) setAll(changes ruleModel) {
	s.m.t.Helper()
	next := maps.Clone(s.model)
	maps.Copy(next, changes)
	s.m.t.Logf("rules %v", changes)
	s.expect(next, func() {
		deployed := false
		for service, rules := range changes {
			if !strings.HasPrefix(service, modelStack) {
				s.update(service, rules)
			} else if !deployed {
				s.deploy(next)
				deployed = true
			}
		}
	})
}

func (s *ruleSwarm) update(service string, rules modelRules) {
	args := []string{"service", "update", "-d", service}
	for ports := range s.model[service] {
		if _, stays := rules[ports]; !stays {
			args = append(args, "--label-rm", "ovnd.allow."+ports)
		}
	}
	for _, label := range rules.labels() {
		args = append(args, "--label-add", label)
	}
	s.m.must(args...)
}

func (s *ruleSwarm) changeAndRollBack(service string) {
	s.m.t.Helper()
	before, rules := s.model, randomRules(s.random)
	s.m.t.Logf("rules of %s until a rollback: %v", service, rules)
	s.expect(before.with(service, rules), func() { s.update(service, rules) })
	s.expect(before, func() { s.m.must("service", "rollback", "-d", service) })
}

// expect runs a command that changes the rules to those of next. Connections on which both models agree must
// never notice.
func (s *ruleSwarm) expect(next ruleModel, command func()) {
	s.m.t.Helper()
	before, began := s.model, time.Now()
	command()
	s.model = next
	s.converge(func(c *ruleClient, p probe, _ outcome) bool {
		return before.allows(c.identity, s.targets[p.target], p.target) != p.Allowed
	})
	if last := s.checkKept(false); !last.IsZero() {
		s.endTimes = append(s.endTimes, last.Sub(began).Round(time.Millisecond))
	}
	s.checkServers()
	s.checkKept(true)
}

// eachClient calls f for all clients at once, and ends the test on errors.
func (s *ruleSwarm) eachClient(f func(*ruleClient) error) {
	s.m.t.Helper()
	errs := make([]error, len(s.clients))
	var wg sync.WaitGroup
	for i, c := range s.clients {
		wg.Go(func() { errs[i] = f(c) })
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		s.m.t.Fatalf("with the rules %v and the ways %v:\n%v", s.model, s.ways, err)
	}
}

// A tolerance reports whether a wrong outcome may still become right.
type tolerance func(*ruleClient, probe, outcome) bool

// converge tries the whole matrix on new connections, and repeats those with a tolerated outcome.
func (s *ruleSwarm) converge(tolerated tolerance) {
	s.m.t.Helper()
	s.eachClient(func(c *ruleClient) error { return s.convergeRow(c, s.probesOf(c), tolerated) })
}

func (s *ruleSwarm) convergeRow(c *ruleClient, row []probe, tolerated tolerance) error {
	for deadline := time.Now().Add(patience / 3); len(row) > 0; {
		answer, err := c.ask(request{Open: row})
		var again []probe
		for i, got := range answer.Outcomes {
			wrong := s.compare(c, row[i], got)
			switch {
			case wrong == nil && row[i].Allowed:
				c.kept[row[i].target] = true
			case wrong == nil:
			case tolerated(c, row[i], got) && time.Now().Before(deadline):
				again = append(again, row[i])
			default:
				err = errors.Join(err, wrong)
			}
		}
		if row = again; err != nil {
			return err
		}
	}
	return nil
}

func (s *ruleSwarm) compare(c *ruleClient, p probe, got outcome) error {
	want := refused
	if p.Allowed {
		want = echoed
	}
	if got.Result != want {
		return fmt.Errorf("%s to %s (%s): %s, want %s", c, p.target, s.targets[p.target], got.Result, want)
	}
	return nil
}

// checkKept checks that the allowed connections go on, or that the forbidden ones have ended. It returns when
// the last one ended.
func (s *ruleSwarm) checkKept(allowed bool) (last time.Time) {
	s.m.t.Helper()
	for _, c := range s.clients {
		if allowed {
			s.mustAsk(c, request{Greeting: "hello"})
		}
	}
	var mu sync.Mutex
	s.eachClient(func(c *ruleClient) error {
		row := slices.DeleteFunc(s.probesOf(c), func(p probe) bool { return !c.kept[p.target] || p.Allowed != allowed })
		answer, err := c.ask(request{Kept: row})
		mu.Lock()
		defer mu.Unlock()
		for i, got := range answer.Outcomes {
			if wrong := s.compare(c, row[i], got); wrong != nil {
				err = errors.Join(err, fmt.Errorf("open connection of %w", wrong))
			}
			if c.kept[row[i].target] = row[i].Allowed; got.Ended.After(last) {
				last = got.Ended
			}
		}
		return err
	})
	return last
}

// checkServers checks that the servers' ends of forbidden connections have ended too.
func (s *ruleSwarm) checkServers() {
	s.m.t.Helper()
	eventually.Within(dialPatience).NoError(s.m.t, "servers have as many connections as clients", func() error {
		open := make(map[string]int)
		for _, c := range s.clients {
			open[c.service] += s.mustAsk(c, request{}).Serving
			for to, kept := range c.kept {
				if kept && to.Proto == "tcp" {
					open[s.targets[to]]--
				}
			}
		}
		if maps.DeleteFunc(open, func(_ string, n int) bool { return n == 0 }); len(open) > 0 {
			return fmt.Errorf("they have more: %v", open)
		}
		return nil
	})
}

func (s *ruleSwarm) checkEndTimes(t *testing.T) {
	t.Logf("from the start of a command to the end of the last connection that it forbids: %v", s.endTimes)
	if slowest := slices.Max(s.endTimes); tier.Soaking() && slowest > 2*time.Second {
		t.Errorf("a change took %v", slowest)
	}
}

// newTask: the first connections of a new task have the right results, and so have the first ones to it.
func (s *ruleSwarm) newTask(t *testing.T) {
	s.setAll(ruleModel{"api": {"7000": {"web"}}, "web": {"7001": {"api"}, "7001/udp": {"api"}}, "shop_db": {"all": {"web"}}})
	s.m.must("service", "scale", "-d", "api=2")
	c := s.accept()
	never := func(*ruleClient, probe, outcome) bool { return false }
	if err := s.convergeRow(c, s.probesOf(c), never); err != nil {
		t.Error(err)
	}
	for _, port := range proberPorts {
		s.targets[target{"tcp", c.addrIn("10.10."), port}] = "api"
	}
	s.converge(never)
}

// echoService returns the arguments that create the service db, whose tasks are agents.
func echoService(t *testing.T) []string {
	return []string{"--name", "db", "--network", "net", "--env", agentEnv + "=1", "host", testProgram(t), "serve"}
}

// expectRules checks that an agent reaches the echo port of another one, and is refused at its other port.
func (s *sandbox) expectRules(host string) {
	s.node.t.Helper()
	s.open(host)
	s.mustAsk(nil, "exchange")
	s.expectRefused(hostPort(host, agentPort))
}

// expectRefused waits until an agent's connections to an address are refused.
func (s *sandbox) expectRefused(addr string) {
	s.node.t.Helper()
	eventually.NoError(s.node.t, addr+" refuses", func() error {
		switch err := s.ask(nil, "dial", addr); {
		case err == nil:
			return errors.New("it accepts")
		case !strings.Contains(err.Error(), "connection refused"):
			return fmt.Errorf("another error: %w", err)
		}
		return nil
	})
}
