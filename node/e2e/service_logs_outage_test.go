package e2e

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A logSwarm has a service "count" with a task on each node, and followers of its logs.
type logSwarm struct {
	t         *testing.T
	net       *internet
	m         *node // takes the commands
	followers []*logFollower
}

const countInterval = 100 * time.Millisecond

// newLogSwarm starts the manager m1, and prepares machines for further nodes.
func newLogSwarm(t *testing.T, names ...string) *logSwarm {
	lab.Program(t, "nft")
	sites := []site{{name: "m1"}}
	for _, name := range names {
		sites = append(sites, site{name: name})
	}
	s := &logSwarm{t: t, net: newInternet(t, "198.51.100", sites...)}
	s.m = s.node("m1").up()
	return s
}

func (s *logSwarm) node(name string) *node {
	return newNode(s.t, s.net.machines[name].host, name, s.net.machines[name].public)
}

// expectLogs waits until a new request shows all running tasks, and each follower has caught up with it.
func (s *logSwarm) expectLogs(after string, tasks int) (newest counts) {
	s.t.Helper()
	began := time.Now()
	eventually.NoError(s.t, "service logs works after "+after, func() (err error) {
		if newest, err = s.m.newestCounts("count"); err == nil && len(newest) < tasks {
			err = fmt.Errorf("it shows %d tasks", len(newest))
		}
		return err
	})
	fresh := time.Since(began)
	eventually.Within(time.Minute).NoError(s.t, "the followers go on after "+after, func() (err error) {
		for _, f := range s.followers {
			err = errors.Join(err, f.has(newest))
		}
		return err
	})
	s.t.Logf("after %s: a new request works after %.1f s, and the followers after %.1f s", after, fresh.Seconds(), time.Since(began).Seconds())
	return newest
}

func (s *logSwarm) waitStatus(n *node, status string) {
	s.t.Helper()
	s.m.waitMentions(n.name+" "+status, "node", "ls", "--format", "{{.Hostname}} {{.Status}}")
}

func (s *logSwarm) taskOn(n *node) string {
	return s.m.must("service", "ps", "-q", "--no-trunc", "--filter", "desired-state=running", "--filter", "node="+n.name, "count")
}

// followInAllWays starts followers with each option, and waits until they show lines of a node's task.
func (s *logSwarm) followInAllWays(n *node) {
	task := s.taskOn(n)
	ofTask := s.m.followLogs(task)
	ofTask.only = task
	docker := &logFollower{sandbox: s.m.attend(s.m.dockerCommand(s.t.Context(), "service", "logs", "--follow", "count")), whole: true}
	s.followers = []*logFollower{
		s.m.followLogs("count"), s.m.followLogs("count", "--tail", "0"), s.m.followLogs("count", "--tail", "3"), s.m.followLogs("count", "--since", "1s"), docker, ofTask,
	}
	for _, f := range s.followers {
		f.waitOutput(task)
	}
}

// TestLogsAfterWorkerOutages has a worker of this version, or of the newest release.
func TestLogsAfterWorkerOutages(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for name, program := range map[string]string{"current": ovndPath, "release": newestRelease(t)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newLogSwarm(t, "worker")
			w := s.node("worker").upInBackground(program, s.m.joinArgs()...)
			const inStack = "--label=com.docker.stack.namespace=s"
			s.m.must(s.m.counterArgs("count", countInterval, "--mode", "global", inStack)...)
			s.m.must(s.m.counterArgs("later", time.Hour, "--constraint", "node.role==manager", inStack)...)
			s.expectLogs("the start", 2)
			s.followInAllWays(w)

			w.replaceBy(program)
			s.expectLogs("an upgrade", 2)
			w.crashAndStart(program)
			s.expectLogs("a crash", 2)
			s.crashUnnoticed(w, program)
			s.cutOff(w, true)
			s.cutOff(w, false)

			s.m.must("service", "rm", "count")
			for _, f := range s.followers {
				f.expectEnd(map[bool]string{true: "service count", false: "task " + f.only}[f.only == ""] + " was removed")
			}
		})
	}
}

// crashUnnoticed restarts a worker while its connections lose all packets, so that the manager's end of them outlasts
// the start of the next session.
func (s *logSwarm) crashUnnoticed(w *node, program string) {
	ports := func() (list []string) {
		for _, c := range socketsIn(s.t, s.m.host, "tcp", stateEstablished) {
			if c.local.Port() == 2377 {
				list = append(list, fmt.Sprint(c.remote.Port()))
			}
		}
		return list
	}
	old := ports()
	s.m.host.Nft(s.t, `table ip old { chain in { type filter hook input priority 0; tcp sport { `+strings.Join(old, ",")+` } drop; }; }`, "-f", "-")
	w.crashAndStart(program)
	s.expectLogs("an unnoticed crash", 2)
	eventually.True(s.t, "the old connections have ended", func() bool {
		return !slices.ContainsFunc(ports(), func(port string) bool { return slices.Contains(old, port) })
	})
	if _, err := s.m.newestCounts("count"); err != nil {
		s.t.Fatalf("after the end of the old connections: %v", err)
	}
}

// cutOff cuts a worker off until it is down.
func (s *logSwarm) cutOff(w *node, askMeanwhile bool) {
	task, id := s.taskOn(w), w.status().NodeID
	before := slices.Max(s.expectLogs("no fault", 2)[task])
	reconnect := s.net.blackhole(s.t, w.name)
	if r := s.m.run("service", "logs", "count"); r.code == 0 || !strings.Contains(r.stdout, s.taskOn(s.m)) || !strings.Contains(r.stderr, "node "+id+" is not available") {
		s.t.Fatalf("service logs without the worker: exit %d: %s", r.code, r.stderr[max(0, len(r.stderr)-300):])
	}
	s.waitStatus(w, "Down")
	if r := s.m.run("stack", "logs", "s"); r.code == 0 || !strings.Contains(r.stdout, "later.1") {
		s.t.Errorf("stack logs without the worker: exit %d, and no line of the second service: %s", r.code, r.stderr)
	}
	var late []*logFollower
	if askMeanwhile {
		late = []*logFollower{s.m.followLogs("count"), s.m.followLogs("count", "--tail", "0")}
		late[1].waitOutput(s.taskOn(s.m))
		time.Sleep(2 * time.Second) // the worker writes lines for it
	}
	reconnect()
	s.waitStatus(w, "Ready")
	newest := s.expectLogs("a cut", 2)
	for _, f := range late {
		eventually.NoError(s.t, "a request from the outage goes on", func() error { return f.has(counts{task: newest[task]}) })
		if first := slices.Min(f.counts()[task]); !f.whole && (first <= before || slices.Max(newest[task])-first < 10) {
			s.t.Errorf("--tail 0 begins at line %d. The cut began after line %d, and the task has written %v", first, before, newest[task])
		}
		f.process.Kill()
	}
}

// TestLogsAfterManagerOutages follows logs on a follower. In the long form the service has 120 tasks.
func TestLogsAfterManagerOutages(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	s := newLogSwarm(t, "m2", "m3", "worker")
	first := s.m.tolerateAbsence()
	managers := []*node{first, s.node("m2").up(first.managerArgs()...), s.node("m3").up(first.managerArgs()...)}
	w := s.node("worker").up(first.joinArgs()...)
	tasks, interval := 12, countInterval
	if tier.Soaking() {
		tasks, interval = 120, 10*countInterval
	}
	s.m = managers[2]
	s.m.must(s.m.counterArgs("count", interval, "--replicas", fmt.Sprint(tasks))...)
	s.expectLogs("the start", tasks)
	idle := w.goroutines()
	s.followers = []*logFollower{s.m.followLogs("count"), s.m.followLogs("count", "--tail", "1")}
	s.expectLogs("no fault", tasks)

	onLeader := first.followLogs("count")
	onLeader.waitOutput("count")
	first.kill()
	onLeader.expectEnd("EOF")
	leaderOf(managers[1:])
	first.upAgain()
	s.expectLogs("the leader's death", tasks)

	for _, n := range []*node{leaderOf(managers), s.m} {
		reconnect := s.net.blackhole(t, n.name)
		others := slices.DeleteFunc(slices.Clone(managers), func(m *node) bool { return m == n })
		others[0].waitPrints("unreachable", "node", "inspect", "--format", "{{.ManagerStatus.Reachability}}", n.name)
		reconnect()
		s.expectLogs("a cut of "+n.name, tasks)
	}

	managers[0].kill()
	managers[1].kill()
	eventually.True(t, "the quorum is lost", func() bool { return s.m.run("node", "ls").code != 0 })
	managers[0].upAgain()
	managers[1].upAgain()
	s.expectLogs("a lost quorum", tasks)

	onStopped := first.followLogs("count")
	onStopped.waitOutput("count")
	first.down()
	onStopped.expectEnd("EOF")
	first.upAgain()

	first.waitSucceeds("node", "demote", s.m.name)
	for _, f := range s.followers {
		f.expectEnd("this node is no longer a manager")
	}
	eventually.NoError(t, "the worker has no subscriptions", func() error {
		if now := w.goroutines(); now > idle+25 { // each session would leave that many
			return fmt.Errorf("it has %d goroutines, and had %d", now, idle)
		}
		return nil
	})
}

// TestLogsBesideOtherLeaders follows a task of the other manager, which leads at first.
func TestLogsBesideOtherLeaders(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for name, start := range map[string]func(*node) (run func(args ...string) string, command []string){
		"release": func(n *node) (func(...string) string, []string) {
			n.exe = newestRelease(n.t)
			return n.up().must, []string{testProgram(n.t)}
		},
		"Docker": func(n *node) (func(...string) string, []string) {
			e := startEngine(n.t, n.host, n.name, n.addr)
			e.must("swarm", "init", "--advertise-addr", e.addr)
			return e.must, []string{"--no-resolve-image", "--entrypoint", "/agent", engineImage}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			lab.Program(t, "nft")
			s := &logSwarm{t: t, net: newInternet(t, "198.51.100", site{name: "other"}, site{name: "m"})}
			other := s.node("other")
			run, command := start(other)
			run(slices.Concat([]string{"service", "create", "-d", "--name", "count", "--env", agentEnv + "=1", "--env", "TASK={{.Task.ID}}"},
				command, []string{"count", countInterval.String()})...)
			s.m = s.node("m").up("--join", run("swarm", "join-token", "-q", "manager"), hostPort(other.addr, 2377))
			s.expectLogs("the start", 1)
			s.followers = []*logFollower{s.m.followLogs("count"), s.m.followLogs("count", "--tail", "0")}
			s.followers[1].waitOutput("count")

			reconnect := s.net.blackhole(t, "other")
			eventually.True(t, "the quorum is lost", func() bool {
				return strings.Contains(s.m.run("node", "ls").stderr, "does not have a leader")
			})
			time.Sleep(electionTimeout) // the other manager steps down, and its agent loses its session
			reconnect()
			s.expectLogs("a lost quorum", 1)
		})
	}
}
