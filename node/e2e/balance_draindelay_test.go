package e2e

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

const (
	// longDelay outlasts every wait of a test, so a task that ends has been released by something else.
	longDelay   = "ovnd.drain-delay=5m"
	longMessage = "draining for 5m0s before its stop signal"
	// slowToStop is a task that needs its grace period, and says if it has had it.
	slowToStop = `trap 'sleep 0.5; echo graceful; exit' TERM; while :; do sleep 0.1; done`
)

// A proxyView sees the service web as a reverse proxy does: by a manager's API, by DNS and by the tasks' addresses.
type proxyView struct {
	m      *node
	client *sandbox
}

// A webTask is a task of the service web.
type webTask struct{ id, addr string }

func newProxyView(m *node) proxyView {
	m.must("network", "create", "--attachable", "net")
	return proxyView{m, m.startAgent("--network", "net")}
}

// serve creates the service web, and returns its tasks.
func (v proxyView) serve(count int, options ...string) []webTask {
	v.m.t.Helper()
	v.m.serve("web", append(options, "--network", "net", "--health-interval", brief, "ovnd/whoami")...)
	return v.waitListed(count)
}

func (v proxyView) update(options ...string) {
	v.m.t.Helper()
	v.m.must(append(append([]string{"service", "update", "-d"}, options...), "web")...)
}

// waitListed waits until the API and DNS agree on a number of tasks, none of which is among gone.
func (v proxyView) waitListed(count int, gone ...webTask) (tasks []webTask) {
	v.m.t.Helper()
	const format = "{{.Status.State}} {{.ID}} {{range .NetworksAttachments}}{{(index .Addresses 0).Addr}}{{end}}"
	eventually.Within(healPatience).NoError(v.m.t, fmt.Sprint(count, " tasks are listed"), func() error {
		tasks = nil
		var names []string
		_ = v.client.ask(&names, "lookup", "tasks.web") // a name without tasks is an error
		out, err := v.m.try("service", "ps", "-q", "--no-trunc", "--filter", "desired-state=running", "web")
		if err == nil && out != "" {
			out, err = v.m.try(append([]string{"inspect", "--type", "task", "--format", format}, strings.Fields(out)...)...)
		}
		for line := range strings.Lines(out) {
			var task webTask
			if _, err := fmt.Sscanf(line, "running %s %s", &task.id, &task.addr); err != nil || slices.Contains(gone, task) || !slices.Contains(names, task.addr) {
				return fmt.Errorf("the API has %s, and DNS has %v", line, names)
			}
			tasks = append(tasks, task)
		}
		if err == nil && (len(tasks) != count || len(names) != count) {
			err = fmt.Errorf("the API has %v, and DNS has %v", tasks, names)
		}
		return err
	})
	return tasks
}

// expectDraining checks that tasks show their delay, and still answer at their addresses.
func (v proxyView) expectDraining(tasks ...webTask) {
	v.m.t.Helper()
	for _, task := range tasks {
		v.m.waitMentions(task.id+` "`+longMessage, "service", "ps", "--no-trunc", "--format", "{{.ID}} {{.Error}}", "web")
	}
	time.Sleep(2 * time.Second) // without the delay they would be gone by now
	for _, task := range tasks {
		if who := v.client.answerer(task.addr); !strings.HasSuffix(who, task.id) {
			v.m.t.Fatalf("a draining task does not answer: %s", who)
		}
	}
}

func (v proxyView) remove(hosts ...*node) {
	v.m.t.Helper()
	v.m.must("service", "rm", "web")
	for _, n := range hosts {
		n.waitPrints("", "ps", "-q", "--filter", "name=web.")
	}
}

func without(tasks, others []webTask) []webTask {
	return slices.DeleteFunc(slices.Clone(tasks), func(task webTask) bool { return slices.Contains(others, task) })
}

// inBackground starts a command of a node.
func (n *node) inBackground(args ...string) *sandbox {
	return n.attend(n.command(n.t.Context(), args...))
}

func (s *sandbox) expectSuccess() {
	s.node.t.Helper()
	eventually.True(s.node.t, "the command ends", s.ended)
	if err := s.process.Wait(); err != nil {
		s.node.t.Fatalf("%v: %s", err, s.out.String())
	}
}

// TestDrainDelay adds the label to running tasks, scales down, and removes the service during the delay.
func TestDrainDelay(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	v := newProxyView(singleNode(t))
	both := v.serve(2, "--replicas", "2")
	v.update("--label-add", longDelay, "--replicas", "1")
	stays := v.waitListed(1)
	if !slices.Contains(both, stays[0]) {
		t.Errorf("the label has replaced the tasks %v by %v", both, stays)
	}
	v.expectDraining(without(both, stays)...)
	v.remove(v.m)
}

// TestDefaultDrainDelay: without the label, a task outlasts the DNS answers with its address, whether its own node, another
// one or a guest has given them. A task that nobody has looked up does not wait, nor does a lone one.
func TestDefaultDrainDelay(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, privateLAN, 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	w := newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs()...)
	m.must("network", "create", "--attachable", "net")
	g := newNode(t, hosts[2], "carol", "")
	g.log = filepath.Join(g.stateDir, "ovnd.log")
	t.Cleanup(func() { g.run("down") })
	g.must("up", "--join", m.must("invite", "create", "-q", "dev", "--network", "net"))
	clients := map[*node]*sandbox{m: m.startAgent("--network", "net"), w: w.startAgent("--network", "net"), g: g.startAgent()}
	for service, tt := range map[string]struct {
		asker          *node
		name, replicas string
		waits          bool
	}{
		"own":   {w, "tasks.own", "2", true},
		"other": {m, "tasks.other", "2", true},
		"guest": {g, "tasks.guest", "2", true},
		"vip":   {m, "vip", "2", false},
		"lone":  {m, "tasks.lone", "1", false},
	} {
		m.serve(service, "--network=net", "--constraint=node.role==worker", "--replicas", tt.replicas, "--health-interval", brief, "ovnd/whoami")
		id := m.must("service", "ps", "-q", "--no-trunc", "--filter", "name="+service+".1", service)
		lookUp := func() (found []string) {
			_ = clients[tt.asker].ask(&found, "lookup", tt.name) // a name without tasks is an error
			return found
		}
		eventually.True(t, tt.name+" resolves", func() bool { return len(lookUp()) > 0 })
		m.must("service", "update", "-d", "--force", service)
		eventually.Within(healPatience).True(t, "the first task of "+service+" ends", func() bool {
			lookUp()
			return w.must("ps", "-q", "--filter", "name="+id) == ""
		})
		hasWaited := regexp.MustCompile("keeps serving for its drain delay.*" + id).MatchString(w.said())
		if hasWaited != tt.waits {
			t.Errorf("the task of %s has waited: %t", service, hasWaited)
		}
		m.must("service", "rm", service)
	}
}

// TestDrainDelayWays has the managers' other orders to stop a task. Each task is the last one on its node.
func TestDrainDelayWays(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	m, w := managerAndWorker(t)
	v, run := newProxyView(m), subtests(t, m, w)
	const onWorker = "--constraint=node.role==worker"

	run("stop-first update with rules, in which the label is added", func(*testing.T) {
		old := v.serve(1, onWorker, "--label", "ovnd.allow.80=nodes")
		v.update("--force", "--label-add", longDelay)
		v.waitListed(0)
		v.expectDraining(old...)
		m.waitMentions("waiting for the old task's drain delay", "service", "ps", "--no-trunc", "web")
		v.update("--label-rm", "ovnd.drain-delay")
		v.waitListed(1, old...)
		v.remove(w)
	})
	run("start-first update and rollback of a global service", func(*testing.T) {
		first := v.serve(1, onWorker, "--mode=global", "--label", longDelay, "--update-order=start-first", "--rollback-order=start-first")
		v.update("--env-add", "RELEASE=2")
		second := v.waitListed(1, first...)
		m.must("service", "rollback", "-d", "web")
		v.waitListed(1, second...)
		v.expectDraining(first[0], second[0])
		v.remove(w)
	})
	run("drained node, and a task that exits", func(*testing.T) {
		old := v.serve(1, onWorker, "--label", longDelay)
		m.must("node", "update", "--availability", "drain", w.name)
		v.waitListed(0)
		v.expectDraining(old...)
		m.must("node", "update", "--availability", "active", w.name)
		w.must("kill", "web.1."+old[0].id)
		v.waitListed(1, old...)
		v.remove(w)
	})
	run("stable slot", func(t *testing.T) {
		old := v.serve(1, "--label", longDelay, "--label", "ovnd.slots=stable")
		v.update("--force")
		v.expectDraining(old...)
		v.update("--label-add", "ovnd.drain-delay=1s")
		if next := v.waitListed(1, old...); next[0].addr != old[0].addr {
			t.Errorf("the slot was %v, and is %v", old, next)
		}
		v.remove(m, w)
	})
	run("twenty tasks", func(*testing.T) {
		old := v.serve(20, "--replicas=20", "--label", longDelay)
		v.update("--replicas=0")
		v.waitListed(0)
		v.expectDraining(old...)
		v.remove(m, w)
	})
	run("the grace period follows", func(t *testing.T) {
		m.serve("slow", "--label", "ovnd.drain-delay=4s", "--stop-grace-period=3s", "host", "sh", "-c", slowToStop)
		began := time.Now()
		m.must("service", "update", "-d", "--force", "slow")
		m.waitMentions("graceful", "service", "logs", "slow")
		if took := time.Since(began); took < 4*time.Second {
			t.Errorf("the task has stopped after %v", took)
		}
	})
	run("tasks without clients do not wait", func(*testing.T) {
		m.must("service", "create", "-d", "--name=job", "--mode=replicated-job", "--label", longDelay, "host", "sleep", "1000")
		m.must("service", "create", "-d", "--name=unready", "--label", longDelay, "--health-cmd=false", "--health-start-period=1h", "host", "sleep", "1000")
		for name, state := range map[string]string{"job": "Running", "unready": "Starting"} {
			m.waitMentions(state, "service", "ps", "--format", "{{.CurrentState}}", name)
			id := m.must("service", "ps", "-q", "--no-trunc", name)
			m.must("service", "update", "-d", "--force", name)
			for _, n := range []*node{m, w} {
				n.waitPrints("", "ps", "-q", "--filter", "name="+id)
			}
		}
	})
}

// TestDrainDelayOfDeletedTask changes a service again after a scale-down, which makes SwarmKit delete the draining task.
// The task is the last one on its node, and a client of a service with rules.
func TestDrainDelayOfDeletedTask(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	m, w := managerAndWorker(t)
	v := newProxyView(m)
	m.serve("db", "--network=net", "--constraint=node.role==manager", "--label=ovnd.allow.80=web", "ovnd/whoami")
	old := v.serve(1, "--constraint=node.role==worker", "--label", longDelay)[0]
	v.update("--replicas=0")
	v.expectDraining(old)
	v.update("--label-add=release=2")
	m.waitPrints("", "service", "ps", "-q", "web")
	time.Sleep(2 * time.Second) // without the delay it would be gone by now
	if who := v.client.answerer(old.addr); !strings.HasSuffix(who, old.id) {
		t.Fatalf("a deleted task does not answer: %s", who)
	}
	w.wantResult(w.run("exec", "web.1."+old.id, lab.Program(t, "curl"), "-fsS", "-m", "20", "http://db/"), 0, "service: db")
	v.update("--label-add", "ovnd.drain-delay=0s")
	w.waitPrints("", "ps", "-q")
	eventually.True(t, "the worker has left the network", func() bool {
		return !slices.ContainsFunc(w.status().Networks, func(n types.NetworkState) bool { return n.Name == "net" })
	})
}

// TestDrainDelayOfStoppingNode: no manager orders the stop of these tasks, yet each one's API leaves them out.
func TestDrainDelayOfStoppingNode(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	down := func(n *node) *sandbox {
		s := n.inBackground("down")
		s.waitOutput("Waiting 5m0s for tasks to drain (label ovnd.drain-delay).")
		return s
	}
	for name, way := range map[string]struct {
		role string
		stop func(*node) *sandbox // nil: no command waits
	}{
		"down of a worker":   {"worker", down},
		"down of the leader": {"manager", down},
		"swarm leave":        {"worker", func(n *node) *sandbox { return n.inBackground("swarm", "leave") }},
		"SIGTERM": {"worker", func(n *node) *sandbox {
			if err := n.process.Signal(syscall.SIGTERM); err != nil {
				n.t.Fatal(err)
			}
			return nil
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			hosts, addrs := oneMachine(t)
			first := newNode(t, hosts[0], "n1", addrs[0]).up()
			second := newNode(t, hosts[1], "n2", addrs[1]).up("--join", first.token(way.role), hostPort(first.addr, 2377))
			m, host := first, second
			if way.role == "manager" {
				m, host = second, first
				m.waitSucceeds("node", "ls")
			}
			v := newProxyView(m)
			old := v.serve(1, "--constraint=node.hostname=="+host.name, "--label", longDelay)
			m.serve("other", "--network=net", "--constraint=node.hostname=="+host.name, "ovnd/whoami")
			command := way.stop(host)
			v.waitListed(0)
			v.expectDraining(old...)
			m.waitMentions(old[0].id, "service", "ps", "-q", "--no-trunc", "--filter", "desired-state=shutdown", "web")
			if who := v.client.answerer("other"); !strings.HasPrefix(who, "other.1.") {
				t.Errorf("a task without the label does not serve during the delay: %s", who)
			}
			v.update("--label-add", "ovnd.drain-delay=0s")
			if command != nil {
				command.expectSuccess()
			} else if err := host.process.Wait(); err != nil {
				t.Error(err)
			}
		})
	}
}

// TestDrainedTaskOfLeaderStaysOut: after the handover the leader's agent reports its tasks again, in a new session.
func TestDrainedTaskOfLeaderStaysOut(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	leader := newNode(t, hosts[0], "n1", addrs[0]).up()
	join := []string{"--join", leader.token("manager"), hostPort(leader.addr, 2377)}
	other := newNode(t, hosts[1], "n2", addrs[1]).up(join...)
	newNode(t, hosts[2], "n3", addrs[2]).up(join...)
	leader.serve("web", "--constraint=node.hostname==n1", "--label=ovnd.drain-delay=2s", "ovnd/whoami")
	id := leader.must("service", "ps", "-q", "--no-trunc", "web")
	leader.down()
	if out := other.must("service", "ps", "-q", "--no-trunc", "--filter", "desired-state=running", "web"); strings.Contains(out, id) {
		t.Errorf("the task is among the running ones again: %s", out)
	}
}

// TestDrainDelayWithoutManager restarts the manager during a worker's delay, and then stops another worker without it.
func TestDrainDelayWithoutManager(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	nodes := threeTolerantNodes(t, hosts, addrs)
	m, w, other := nodes[0], nodes[1], nodes[2]
	m.serve("long", "--constraint=node.hostname==n2", "--label", longDelay, "ovnd/whoami")
	m.serve("short", "--constraint=node.hostname==n3", "--label", "ovnd.drain-delay=3s", "ovnd/whoami")
	command := w.inBackground("down")
	m.waitMentions(longMessage, "service", "ps", "--no-trunc", "long")
	id := m.must("service", "ps", "-q", "--no-trunc", "long")
	reported := func() string { return m.must("inspect", "--type", "task", "--format", "{{.Version.Index}}", id) }
	before := reported()

	m.kill()
	began := time.Now()
	other.down()
	if took := time.Since(began); took < 3*time.Second {
		t.Errorf("the node has stopped after %v", took)
	}
	m.upAgain()
	m.waitSucceeds("node", "ls")
	eventually.Within(healPatience).True(t, "the worker repeats its reports in a new session", func() bool { return reported() != before })
	if out := m.must("service", "ps", "-q", "--filter", "desired-state=running", "long"); out != "" {
		t.Errorf("the draining task is among the running ones again: %s", out)
	}
	m.must("service", "rm", "long")
	command.expectSuccess()
}

// TestDrainDelayOutlivesNode kills a node during the delay, as an upgrade does.
func TestDrainDelayOutlivesNode(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for name, stop := range map[string]func(m, w *node){
		"drain": func(m, w *node) { m.must("node", "update", "--availability", "drain", w.name) },
		"down":  func(_, w *node) { w.inBackground("down") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			hosts, addrs := oneMachine(t)
			m := newNode(t, hosts[0], "n1", addrs[0]).up().tolerateAbsence()
			w := newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs()...)
			v := newProxyView(m)
			old := v.serve(1, "--constraint=node.role==worker")
			v.update("--label-add", longDelay)
			m.serve("slow", "--constraint=node.role==worker", "--label", longDelay, "host", "sh", "-c", slowToStop)
			stop(m, w)
			v.expectDraining(old...)

			w.kill()
			w.upAgain()
			eventually.True(t, "the task answers again", func() bool { return strings.HasSuffix(v.client.answerer(old[0].addr), old[0].id) })
			v.expectDraining(old...)
			v.waitListed(0)
			m.must("node", "update", "--availability", "active", w.name)
			v.update("--label-add", "ovnd.drain-delay=0s")
			v.waitListed(1, old...)
			m.must("service", "update", "-d", "--label-add", "ovnd.drain-delay=0s", "slow")
			m.waitMentions("graceful", "service", "logs", "slow")
		})
	}
}
