package volumes

import (
	"errors"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/orchestrator"
	"github.com/moby/swarmkit/v2/manager/orchestrator/global"
	"github.com/moby/swarmkit/v2/manager/orchestrator/replicated"
	"github.com/moby/swarmkit/v2/manager/orchestrator/restart"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"github.com/moby/swarmkit/v2/manager/state/testutils"

	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/unexported"
)

// A leader has SwarmKit's store and orchestrators, the nodes a and b, and the pinned service db, whose task runs on a.
// The test is the scheduler and the agent.
type leader struct {
	Resumer
	t        *testing.T
	task     string // the ID of the one that runs
	stepDown func()
}

func newLeader(t *testing.T, prepare func(*swarmapi.ServiceSpec)) *leader {
	l := &leader{t: t}
	l.Log, l.Store, l.StillRuns = slog.New(slog.DiscardHandler), store.NewMemoryStore(new(testutils.MockProposer)), func(string) bool { return true }
	l.elect()
	t.Cleanup(func() { l.stepDown(); _ = l.Store.Close() })
	s := &swarmapi.Service{ID: "db", SpecVersion: &swarmapi.Version{}}
	s.Spec.Annotations = swarmapi.Annotations{Name: "db", Labels: map[string]string{label.Volumes.Key: label.VolumesPin}}
	s.Spec.Task.Runtime = &swarmapi.TaskSpec_Container{Container: &swarmapi.ContainerSpec{Mounts: []swarmapi.Mount{{Type: swarmapi.MountTypeVolume, Source: "data"}}}}
	scale(1)(&s.Spec)
	if prepare != nil {
		prepare(&s.Spec)
	}
	l.write(func(tx store.Tx) error {
		ready := swarmapi.NodeStatus{State: swarmapi.NodeStatus_READY}
		return errors.Join(store.CreateNode(tx, &swarmapi.Node{ID: "a", Status: ready}), store.CreateNode(tx, &swarmapi.Node{ID: "b", Status: ready}), store.CreateService(tx, s))
	})
	l.startNext()
	return l
}

// elect replaces the orchestrators, as a new leader does.
func (l *leader) elect() {
	if l.stepDown != nil {
		l.stepDown()
	}
	r, g := replicated.NewReplicatedOrchestrator(l.Store), global.NewGlobalOrchestrator(l.Store)
	go func() { _ = r.Run(l.t.Context()) }()
	go func() { _ = g.Run(l.t.Context()) }()
	l.stepDown = func() { r.Stop(); g.Stop() }
	l.Restarts = func() (s *restart.Supervisor, err error) {
		err = unexported.Read(&s, r, "restarts")
		return s, err
	}
	synctest.Wait()
}

// write changes the store, and lets the orchestrators and the Placer react.
func (l *leader) write(change func(store.Tx) error) {
	l.t.Helper()
	err := l.Store.Update(change)
	for range 2 {
		time.Sleep(10 * time.Second) // longer than the restart delay
		err = errors.Join(err, markOutages(l.Store), new(Placer).placeTasks(l.t.Context(), l.Store))
	}
	if synctest.Wait(); err != nil {
		l.t.Fatal(err)
	}
}

func (l *leader) changeNode(id string, change func(*swarmapi.Node)) {
	l.write(func(tx store.Tx) error { n := store.GetNode(tx, id); change(n); return store.UpdateNode(tx, n) })
}

func (l *leader) changeTask(id string, change func(*swarmapi.Task)) {
	l.write(func(tx store.Tx) error { t := store.GetTask(tx, id); change(t); return store.UpdateTask(tx, t) })
}

func (l *leader) changeService(changes ...func(*swarmapi.ServiceSpec)) {
	for _, change := range changes {
		l.write(func(tx store.Tx) error {
			s := store.GetService(tx, "db")
			change(&s.Spec)
			s.SpecVersion, s.UpdateStatus = &swarmapi.Version{Index: s.SpecVersion.Index + 1}, nil
			return store.UpdateService(tx, s)
		})
	}
}

func (l *leader) setState(state swarmapi.NodeStatus_State) {
	l.changeNode("a", func(n *swarmapi.Node) { n.Status.State = state })
}

func (l *leader) setAvailability(values ...swarmapi.NodeSpec_Availability) {
	for _, value := range values {
		l.changeNode("a", func(n *swarmapi.Node) { n.Spec.Availability = value })
	}
}

// wanted returns the tasks of slot 1, or of node a, that are to run.
func (l *leader) wanted() (tasks []*swarmapi.Task) {
	l.Store.View(func(tx store.ReadTx) { tasks, _ = store.FindTasks(tx, store.All) })
	return slices.DeleteFunc(tasks, func(t *swarmapi.Task) bool { return !isWanted(t) || t.Slot > 1 || t.NodeID == "b" })
}

func (l *leader) startNext() {
	l.t.Helper()
	next := l.wanted()
	if len(next) != 1 || next[0].ID == l.task {
		l.t.Fatalf("the slot has the tasks %v, want a new one", next)
	}
	l.task = next[0].ID
	l.changeTask(l.task, func(t *swarmapi.Task) { t.NodeID, t.Status.State = "a", swarmapi.TaskStateRunning })
}

func (l *leader) fail() {
	l.changeTask(l.task, func(t *swarmapi.Task) { t.Status.State = swarmapi.TaskStateFailed })
}

func (l *leader) get(id string) (t *swarmapi.Task) {
	l.Store.View(func(tx store.ReadTx) { t = store.GetTask(tx, id) })
	return t
}

// send returns the desired state with which a task reaches its node.
func (l *leader) send(t *swarmapi.Task) (swarmapi.TaskState, error) {
	a := &swarmapi.Assignment{Item: &swarmapi.Assignment_Task{Task: t}}
	err := l.Revise(&swarmapi.AssignmentsMessage{Changes: []*swarmapi.AssignmentChange{{Assignment: a}}})
	return a.GetTask().DesiredState, err
}

// outage reports whether the task goes on after an outage of its node.
func (l *leader) outage(meanwhile func(*leader)) bool {
	l.t.Helper()
	l.setState(swarmapi.NodeStatus_DOWN)
	if meanwhile != nil {
		meanwhile(l)
	}
	l.setState(swarmapi.NodeStatus_READY)
	t := l.get(l.task)
	if t == nil {
		return false
	}
	told, err := l.send(t)
	if err != nil {
		l.t.Fatal(err)
	}
	synctest.Wait()
	wanted := l.wanted()
	goesOn := len(wanted) == 1 && wanted[0].ID == l.task
	if goesOn != (told == swarmapi.TaskStateRunning) {
		l.t.Fatalf("the node is told %v, and the store wants %v", told, wanted)
	}
	return goesOn
}

func scale(n uint64) func(*swarmapi.ServiceSpec) {
	return func(s *swarmapi.ServiceSpec) {
		s.Mode = &swarmapi.ServiceSpec_Replicated{Replicated: &swarmapi.ReplicatedService{Replicas: n}}
	}
}

func force(n uint64) func(*swarmapi.ServiceSpec) {
	return func(s *swarmapi.ServiceSpec) { s.Task.ForceUpdate = n }
}

func constrain(c string) func(*swarmapi.ServiceSpec) {
	return func(s *swarmapi.ServiceSpec) { s.Task.Placement = &swarmapi.Placement{Constraints: []string{c}} }
}

func everywhere(s *swarmapi.ServiceSpec) {
	s.Mode = &swarmapi.ServiceSpec_Global{Global: new(swarmapi.GlobalService)}
}

func TestResume(t *testing.T) {
	const pause = swarmapi.NodeAvailabilityPause
	never := func(s *swarmapi.ServiceSpec) {
		s.Task.Restart = &swarmapi.RestartPolicy{Condition: swarmapi.RestartOnNone}
	}
	unpin := func(s *swarmapi.ServiceSpec) { s.Annotations.Labels[label.Volumes.Key] = label.VolumesAny }
	bare := func(s *swarmapi.ServiceSpec) { s.Task.GetContainer().Mounts = nil }
	change := func(changes ...func(*swarmapi.ServiceSpec)) func(*leader) {
		return func(l *leader) { l.changeService(changes...) }
	}
	for name, c := range map[string]struct {
		prepare   func(*swarmapi.ServiceSpec)
		meanwhile func(*leader)
		goesOn    bool
	}{
		"plain":                   {nil, nil, true},
		"without a label":         {func(s *swarmapi.ServiceSpec) { s.Annotations.Labels = nil }, nil, true},
		"global":                  {everywhere, nil, true},
		"no restarts":             {never, nil, true},
		"no volume, but one node": {func(s *swarmapi.ServiceSpec) { bare(s); constrain("node.id==a")(s) }, nil, true},
		"new leader":              {nil, (*leader).elect, true},
		"global, new leader":      {everywhere, (*leader).elect, true},
		"scaled up":               {nil, change(scale(2)), true},
		"constraint that holds":   {nil, change(constrain("node.id==a")), true},
		"paused":                  {nil, func(l *leader) { l.setAvailability(pause) }, true},

		"not pinned":               {unpin, nil, false},
		"no volume":                {bare, nil, false},
		"unpinned":                 {nil, change(unpin), false},
		"updated":                  {nil, change(force(1)), false},
		"global, updated":          {everywhere, change(force(1)), false},
		"updated and rolled back":  {nil, change(force(1), force(0)), false},
		"scaled down":              {nil, change(scale(0)), false},
		"no restarts, scaled down": {never, change(scale(0)), false},
		"scaled down and up":       {nil, change(scale(0), scale(1)), false},
		"constraint that fails":    {everywhere, change(constrain("node.id==b")), false},
		"drained":                  {nil, func(l *leader) { l.setAvailability(drain) }, false},
		"drained and activated":    {nil, func(l *leader) { l.setAvailability(drain, active) }, false},
		"removed":                  {nil, func(l *leader) { l.write(func(tx store.Tx) error { return store.DeleteService(tx, "db") }) }, false},
		"ended":                    {nil, func(l *leader) { l.StillRuns = func(string) bool { return false } }, false},
		"moved": {nil, func(l *leader) {
			l.changeNode("b", func(n *swarmapi.Node) { setLabel(n, spec.LabelVolumePrefix+"data", "") })
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := newLeader(t, c.prepare)
				if got := l.outage(c.meanwhile); got != c.goesOn {
					t.Fatalf("the task goes on: %v", got)
				}
				if c.goesOn && !l.outage(nil) {
					t.Error("the task ends after a second outage")
				}
			})
		})
	}
}

// A change of the service that leaves its tasks alone starts an update of the waiting ones. It must not fail.
func TestUpdateOfWaitingSuccessor(t *testing.T) {
	for _, order := range []swarmapi.UpdateConfig_UpdateOrder{swarmapi.UpdateConfig_STOP_FIRST, swarmapi.UpdateConfig_START_FIRST} {
		synctest.Test(t, func(t *testing.T) {
			l := newLeader(t, nil)
			if !l.outage(func(l *leader) {
				l.changeService(func(s *swarmapi.ServiceSpec) { s.Update = &swarmapi.UpdateConfig{Order: order} })
			}) {
				t.Fatalf("with %v the task does not go on", order)
			}
			l.write(func(store.Tx) error { return nil })
			l.Store.View(func(tx store.ReadTx) {
				if status := store.GetService(tx, "db").UpdateStatus; status.State != swarmapi.UpdateStatus_COMPLETED {
					t.Errorf("with %v the update is %v", order, status)
				}
			})
		})
	}
}

// Failures count against max-attempts, and outages do not.
func TestOutagesAreNoAttempts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLeader(t, func(s *swarmapi.ServiceSpec) {
			s.Task.Restart = &swarmapi.RestartPolicy{Condition: swarmapi.RestartOnAny, MaxAttempts: 2}
		})
		for failures := range 3 {
			if failures > 0 {
				l.startNext()
			}
			for range 3 {
				if !l.outage(nil) {
					t.Fatalf("after %d failures the task does not go on", failures)
				}
			}
			l.fail()
		}
		if next := l.wanted(); len(next) > 0 {
			t.Errorf("a third attempt: %v", next)
		}
	})
}

// The dispatcher and the orchestrators act on what they have read earlier.
func TestResumeRaces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLeader(t, everywhere)
		l.setState(swarmapi.NodeStatus_DOWN)
		order := l.get(l.task)
		if _, err := l.send(order); !errors.Is(err, errNodeDown) {
			t.Errorf("the old session gets the order: %v", err)
		}
		l.outage(nil)
		if told, err := l.send(order); told != swarmapi.TaskStateRunning || order.DesiredState != swarmapi.TaskStateShutdown || err != nil {
			t.Errorf("an old event tells the node %v, and has become %v: %v", told, order.DesiredState, err)
		}

		var late *swarmapi.Task
		create := func(tx store.Tx) error {
			late = orchestrator.NewTask(nil, store.GetService(tx, "db"), 0, "a")
			late.Status.State = swarmapi.TaskStateAssigned
			return store.CreateTask(tx, late)
		}
		created := l.Store.Update(create)
		if told, err := l.send(late); told != swarmapi.TaskStateRemove || errors.Join(created, err) != nil {
			t.Errorf("a late successor reaches the node as %v: %v", told, errors.Join(created, err))
		}
		if l.write(create); len(l.wanted()) != 1 {
			t.Errorf("the Placer leaves a late successor: %v", l.wanted())
		}
	})
}

// The successor of a task that has ended in an outage starts when the node has reported that, without a new delay.
func TestSuccessorAwaitsReport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLeader(t, nil)
		l.StillRuns = func(string) bool { return false }
		l.outage(nil)
		next := l.wanted()[0]
		if !IsHeld(next) {
			t.Error("the successor is released before the report")
		}
		l.fail()
		if next = l.get(next.ID); next.NodeID != "a" || next.DesiredState != swarmapi.TaskStateRunning {
			t.Errorf("the successor is %v", next)
		}
	})
}
