package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

func drainDelayLabel(delay time.Duration) string {
	return fmt.Sprint("--label=ovnd.drain-delay=", delay)
}

// A writerStop follows the stop of a writer's task, which cannot end before release is called.
type writerStop struct {
	*writer
	task     string
	earliest time.Time // for its stop signal
	release  func()
}

// watchStop follows the newest task. Call it before the order to stop.
func (w *writer) watchStop(delay time.Duration) *writerStop {
	entries := w.entries()
	return &writerStop{writer: w, task: entries[len(entries)-1].task, earliest: time.Now().Add(delay), release: w.hold()}
}

// noted returns the task's lines with an event.
func (s *writerStop) noted(event string) []entry {
	return slices.DeleteFunc(s.entries(), func(e entry) bool { return e.task != s.task || e.event != event })
}

// A managerCommand runs a command on a manager, and returns its output.
type managerCommand = func(args ...string) string

// update replaces the task, and returns when it drains.
func (s *writerStop) update(run managerCommand) *writerStop {
	run("service", "update", "-d", "--force", s.name)
	s.awaitDraining(run)
	return s
}

// scaleDownAndUp is like update, but SwarmKit also deletes the draining task.
func (s *writerStop) scaleDownAndUp(run managerCommand) *writerStop {
	run("service", "scale", "-d", s.name+"=0")
	s.awaitDraining(run)
	run("service", "update", "-d", "--label-add", "deleted="+s.task, s.name) // any change deletes it
	eventually.True(s.t, "the task is deleted", func() bool {
		return !strings.Contains(run("service", "ps", "-q", "--no-trunc", s.name), s.task)
	})
	run("service", "scale", "-d", s.name+"=1")
	return s
}

// awaitDraining waits until a manager shows the task's drain delay. On a slow machine that may be over by then.
func (s *writerStop) awaitDraining(run managerCommand) {
	s.t.Helper()
	eventually.True(s.t, "the task drains", func() bool {
		tasks := run("service", "ps", "--no-trunc", "--format", "{{.ID}} {{.Error}}", s.name)
		return strings.Contains(tasks, s.task+` "draining`) || len(s.noted("signal")) > 0
	})
}

// awaitSignal waits until the task has had its stop signal, and has gone on writing.
func (s *writerStop) awaitSignal() {
	s.t.Helper()
	eventually.Within(healPatience).True(s.t, "the task gets its stop signal", func() bool { return len(s.noted("signal")) > 0 })
	if early := time.Until(s.earliest); early > 0 {
		s.t.Errorf("the stop signal has come %v before the end of the drain delay", early)
	}
	s.expectWriting(time.Second / 2)
}

// expectWriting waits for as many rows as the task writes in some time.
func (s *writerStop) expectWriting(lasts time.Duration) {
	s.t.Helper()
	want := len(s.noted("ack")) + int(lasts/rowInterval)
	eventually.True(s.t, "the task goes on in its grace period", func() bool { return len(s.noted("ack")) >= want })
}

// expectEnd lets the task end by itself. It must have had one stop signal: many programs quit at once at the second.
func (s *writerStop) expectEnd() {
	s.t.Helper()
	s.expectWriting(2 * time.Second) // its init reconnects to a new node within a second
	s.release()
	s.awaitEnd()
}

// expectEndWithNode is expectEnd while the node stops, which shortens the grace period. down waits for the node.
func (s *writerStop) expectEndWithNode(down func()) {
	s.t.Helper()
	s.awaitSignal()
	s.release()
	down()
	s.awaitEnd()
}

func (s *writerStop) awaitEnd() {
	s.t.Helper()
	eventually.True(s.t, "the task ends by itself", func() bool { return len(s.noted("end")) > 0 })
	if signals := len(s.noted("signal")); signals != 1 {
		s.t.Errorf("the task has got %d stop signals", signals)
	}
}

// stopDelay is a drain delay in which a node can be upgraded.
const stopDelay = 6 * time.Second

// A stopOrder makes the managers stop a writer's task, and start a successor.
type stopOrder struct {
	options []string
	give    func(*succession) *writerStop
}

var stopOrders = map[string]stopOrder{
	"update":      {nil, (*succession).stopByUpdate},
	"stable slot": {[]string{"--label=ovnd.slots=stable", "--network=net"}, (*succession).stopByUpdate},
	"scale-down":  {nil, func(s *succession) *writerStop { return s.watchStop(stopDelay).scaleDownAndUp(s.m.must) }},
	"removal": {nil, func(s *succession) *writerStop {
		stop := s.watchStop(0)
		s.recreate()
		return stop
	}},
}

func (s *succession) stopByUpdate() *writerStop { return s.watchStop(stopDelay).update(s.m.must) }

// startStoppable starts a writer with a drain delay, on the only manager or on a worker. Both run in the background.
func startStoppable(t *testing.T, program string, onWorker bool, options ...string) *succession {
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(program).tolerateAbsence()
	host := m
	if onWorker {
		host = newNode(t, hosts[1], "n2", addrs[1]).upInBackground(program, m.joinArgs()...)
	}
	m.must("network", "create", "net")
	return startSuccession(t, m, host, 1, append([]string{drainDelayLabel(stopDelay)}, options...)...)
}

// TestStopOutlivesNode upgrades a node in a task's drain delay, and kills it in the grace period, for which the successor
// waits. The successor must not fail either, because that would pause the update.
func TestStopOutlivesNode(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for name, order := range stopOrders {
		for _, victim := range []string{"only node", "worker", "manager of the worker"} {
			t.Run(name+"/"+victim, func(t *testing.T) {
				t.Parallel()
				s := startStoppable(t, ovndPath, victim != "only node", order.options...)
				n := s.m
				if victim == "worker" {
					n = s.host
				}
				stop := order.give(s)
				n.upgrade()
				stop.awaitSignal()
				n.crashAndStart(ovndPath)
				stop.expectWriting(12 * time.Second) // longer than a stopping node waits
				stop.expectEnd()
				s.expectNext()
				if tasks := s.m.must("service", "ps", "--no-trunc", s.name); strings.Contains(tasks, "Failed") {
					t.Errorf("a task has failed:\n%s", tasks)
				}
			})
		}
	}
}

// TestStopOutlivesRestart stops and starts a task's node in the drain delay.
func TestStopOutlivesRestart(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for name, order := range stopOrders {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startStoppable(t, ovndPath, false, order.options...)
			stop := order.give(s)
			stop.expectEndWithNode(s.host.attend(s.host.ownerCommand(ovndPath, "down")).expectSuccess)
			s.host.byOwner(ovndPath, "up")
			s.expectNext()
		})
	}
}

// TestGracePeriodEndsDuringUpgrades: no upgrade begins the drain delay or the grace period again.
func TestGracePeriodEndsDuringUpgrades(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	s := startStoppable(t, ovndPath, false, "--stop-grace-period=10s")
	stop := s.stopByUpdate()
	eventually.Within(healPatience).True(t, "a successor starts", func() bool {
		s.host.upgrade()
		return s.count("start") > s.starts
	})
	if len(stop.noted("signal")) == 0 {
		t.Error("the task was killed without a stop signal")
	}
	stop.release()
	s.expectNext()
}

// TestStopOutlivesUpgradeFromRelease begins the drain delay with the previous release. 0.12 may also have reported
// the end of a task that still runs, if it was restarted during the delay.
func TestStopOutlivesUpgradeFromRelease(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	old := newestRelease(t)
	for name, restarts := range map[string]bool{"update": true, "stable slot": false, "scale-down": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startStoppable(t, old, false, stopOrders[name].options...)
			stop := stopOrders[name].give(s)
			if restarts {
				s.host.replaceBy(old)
			}
			s.host.upgrade()
			stop.awaitSignal()
			stop.release()
			eventually.True(t, "the task ends by itself", func() bool { return len(stop.noted("end")) > 0 })
			s.expectNext()
		})
	}
}
