package volumes

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	gogotypes "github.com/gogo/protobuf/types"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/label"
)

// A quorum is a leader whose service has three stable slots, on the nodes a, b and c. The version of a task is its
// ForceUpdate. The test is the scheduler and the agents.
type quorum struct {
	*leader
	// fate returns the state that a started task gets next. Nil: it runs.
	fate func(*swarmapi.Task) swarmapi.TaskState
	// stopped has the slots of the running tasks that their agents were told to stop, and mostDown the highest number of
	// members that were down after such a stop.
	stopped  []uint64
	mostDown int
}

// inQuorum runs a test several times, because an update takes the slots in random order.
func inQuorum(t *testing.T, test func(*quorum)) {
	for range 3 {
		synctest.Test(t, func(t *testing.T) {
			q := &quorum{leader: newLeader(t, func(s *swarmapi.ServiceSpec) {
				s.Annotations.Labels = map[string]string{label.StableSlots.Key: "stable"}
				s.Task.GetContainer().Mounts[0].Source = "data-{{.Task.Slot}}"
				s.Update = &swarmapi.UpdateConfig{Parallelism: 1, FailureAction: swarmapi.UpdateConfig_CONTINUE}
			})}
			q.write(func(tx store.Tx) error {
				return store.CreateNode(tx, &swarmapi.Node{ID: "c", Status: swarmapi.NodeStatus{State: swarmapi.NodeStatus_READY}})
			})
			q.changeService(scale(3))
			q.expect("0 0 0")
			test(q)
		})
	}
}

func (q *quorum) tasks() (tasks []*swarmapi.Task) {
	q.Store.View(func(tx store.ReadTx) { tasks, _ = store.FindTasks(tx, store.All) })
	slices.SortFunc(tasks, byCreation)
	return tasks
}

func (q *quorum) isLost(nodeID string) (lost bool) {
	q.Store.View(func(tx store.ReadTx) { lost = isDown(tx, nodeID) })
	return lost
}

// versions returns the version that each member runs, or "-".
func (q *quorum) versions() string {
	list := []string{"-", "-", "-"}
	for _, t := range q.tasks() {
		if t.Status.State == swarmapi.TaskStateRunning && !q.isLost(t.NodeID) {
			list[t.Slot-1] = fmt.Sprint(t.Spec.ForceUpdate)
		}
	}
	return strings.Join(list, " ")
}

func (q *quorum) report(id string, state swarmapi.TaskState) {
	q.check(q.Store.Update(func(tx store.Tx) error {
		t := store.GetTask(tx, id)
		t.NodeID = cmp.Or(t.NodeID, string(rune('a'+t.Slot-1)))
		t.Status.State, t.Status.AppliedAt = state, gogotypes.TimestampNow()
		if state >= swarmapi.TaskStateStarting {
			t.Status.RuntimeStatus = &swarmapi.TaskStatus_Container{Container: &swarmapi.ContainerStatus{}}
		}
		return store.UpdateTask(tx, t)
	}))
}

func (q *quorum) check(err error) {
	q.t.Helper()
	if synctest.Wait(); err != nil {
		q.t.Fatal(err)
	}
}

// advance takes a task one step further.
func (q *quorum) advance(id string) {
	t := q.get(id)
	if t == nil || t.Status.State > swarmapi.TaskStateRunning || IsHeld(t) || q.isLost(t.NodeID) {
		return
	}
	told, err := q.send(t)
	q.check(err)
	switch state := t.Status.State; {
	case q.get(id) == nil:
	case told > swarmapi.TaskStateRunning:
		q.report(id, swarmapi.TaskStateShutdown)
		if state == swarmapi.TaskStateRunning {
			q.stopped, q.mostDown = append(q.stopped, t.Slot), max(q.mostDown, strings.Count(q.versions(), "-"))
		}
	case told < swarmapi.TaskStateRunning:
	case state < swarmapi.TaskStateStarting:
		q.report(id, swarmapi.TaskStateStarting)
	default:
		next := swarmapi.TaskStateRunning
		if q.fate != nil {
			next = cmp.Or(q.fate(t), next)
		}
		if next != state {
			q.report(id, next)
		}
	}
}

// run lets the swarm work for 40 s.
func (q *quorum) run() {
	for range 40 {
		time.Sleep(time.Second)
		q.check(ReviewUpdates(q.Store))
		q.check(errors.Join(markOutages(q.Store), new(Placer).placeTasks(q.t.Context(), q.Store)))
		for _, t := range q.tasks() {
			q.advance(t.ID)
		}
	}
}

func (q *quorum) expect(versions string) {
	q.t.Helper()
	if q.run(); q.versions() != versions {
		q.t.Fatalf("the members run the versions %s, want %s; the swarm has stopped %v", q.versions(), versions, q.stopped)
	}
}

// expectDone waits for the end of an update that has taken no more than so many members down.
func (q *quorum) expectDone(versions string, down int) {
	q.t.Helper()
	q.expect(versions)
	if wanted := slices.DeleteFunc(q.tasks(), func(t *swarmapi.Task) bool { return !isWanted(t) }); len(wanted) != 3 {
		q.t.Errorf("the service has %d tasks that are to run", len(wanted))
	}
	q.Store.View(func(tx store.ReadTx) {
		if status := store.GetService(tx, "db").UpdateStatus; status != nil && status.State != swarmapi.UpdateStatus_COMPLETED {
			q.t.Errorf("the update is %v", status)
		}
	})
	if q.mostDown > down {
		q.t.Errorf("%d members were down at once, want at most %d", q.mostDown, down)
	}
}

func (q *quorum) setThird(state swarmapi.NodeStatus_State) {
	q.changeNode("c", func(n *swarmapi.Node) { n.Status.State = state })
}

// loseThird loses node c, and returns once an update to version 1 waits for it. If the updater has begun with that
// node's slot, it has ordered no stop, so a new leader has to go on to another slot.
func (q *quorum) loseThird() {
	q.t.Helper()
	q.setThird(swarmapi.NodeStatus_DOWN)
	q.changeService(force(1))
	q.expect("0 0 -")
	q.elect()
	q.expect("0 0 -")
}

func TestUpdateWaitsForLostMember(t *testing.T) {
	inQuorum(t, func(q *quorum) {
		q.loseThird()
		if !slices.ContainsFunc(q.tasks(), func(t *swarmapi.Task) bool {
			return strings.Contains(t.Status.Err, "waits for db.3") && strings.Contains(t.Status.Err, "--update-parallelism 2 db")
		}) {
			q.t.Error("no task says why the update waits")
		}
		q.changeService(force(2))
		q.expect("0 0 -")
		q.setThird(swarmapi.NodeStatus_READY)
		q.expectDone("2 2 2", 1)
	})
}

func TestRollbackOfWaitingUpdateStopsNoMember(t *testing.T) {
	inQuorum(t, func(q *quorum) {
		q.loseThird()
		q.StillRuns = func(string) bool { return false } // they have started during the session
		q.changeService(force(0))
		q.expect("0 0 -")
		q.setThird(swarmapi.NodeStatus_READY)
		q.expectDone("0 0 0", 1)
		if slices.Contains(q.stopped, 1) || slices.Contains(q.stopped, 2) {
			q.t.Errorf("the swarm has stopped the slots %v", q.stopped)
		}
	})
}

func TestRollbackBeforeTheStopIsSent(t *testing.T) {
	inQuorum(t, func(q *quorum) {
		q.setThird(swarmapi.NodeStatus_DOWN)
		q.StillRuns = func(string) bool { return false }
		q.changeService(force(1), force(0))
		q.expect("0 0 -")
	})
}

func TestParallelismLimitsMissingMembers(t *testing.T) {
	inQuorum(t, func(q *quorum) {
		q.loseThird()
		q.changeService(func(s *swarmapi.ServiceSpec) { s.Update.Parallelism = 2 })
		q.expect("1 1 -")
		if q.mostDown != 2 {
			q.t.Errorf("%d members were down at once, want 2", q.mostDown)
		}
	})
}

// crashes makes the tasks of slot 3 end as soon as they run, below a version.
func crashes(below uint64) func(*swarmapi.Task) swarmapi.TaskState {
	return func(t *swarmapi.Task) swarmapi.TaskState {
		if t.Slot == 3 && t.Spec.ForceUpdate < below && t.Status.State == swarmapi.TaskStateRunning {
			return swarmapi.TaskStateFailed
		}
		return swarmapi.TaskStateRunning
	}
}

func TestCrashLoopCountsAsMissing(t *testing.T) {
	inQuorum(t, func(q *quorum) {
		q.fate = crashes(2)
		q.run()
		q.changeService(force(1))
		if q.run(); !strings.HasPrefix(q.versions(), "0 0") {
			q.t.Errorf("the members run the versions %s", q.versions())
		}
		q.changeService(force(2))
		q.expectDone("2 2 2", 1)
	})
}

// The updater reads no failures once it has begun with the last slot, whose stop waits for the member that fails.
func TestFailureActionBeforeLastSlot(t *testing.T) {
	for name, c := range map[string]struct {
		action  swarmapi.UpdateConfig_FailureAction
		restart swarmapi.RestartPolicy_RestartCondition
		crashes int
		want    swarmapi.UpdateStatus_UpdateState
	}{
		"pause":            {swarmapi.UpdateConfig_PAUSE, swarmapi.RestartOnAny, 99, swarmapi.UpdateStatus_PAUSED},
		"late recovery":    {swarmapi.UpdateConfig_PAUSE, swarmapi.RestartOnAny, 3, swarmapi.UpdateStatus_PAUSED},
		"rollback":         {swarmapi.UpdateConfig_ROLLBACK, swarmapi.RestartOnAny, 99, swarmapi.UpdateStatus_ROLLBACK_COMPLETED},
		"without restarts": {swarmapi.UpdateConfig_PAUSE, swarmapi.RestartOnNone, 1, swarmapi.UpdateStatus_PAUSED},
		"continue":         {swarmapi.UpdateConfig_CONTINUE, swarmapi.RestartOnAny, 99, swarmapi.UpdateStatus_UPDATING},
	} {
		t.Run(name, func(t *testing.T) {
			inQuorum(t, func(q *quorum) {
				q.fate = q.crashesSecond(c.crashes)
				q.write(func(tx store.Tx) error {
					s := store.GetService(tx, "db")
					s.PreviousSpec, s.PreviousSpecVersion = s.Spec.Copy(), s.SpecVersion
					s.SpecVersion, s.UpdateStatus = &swarmapi.Version{Index: s.SpecVersion.Index + 1}, nil
					s.Spec.Task.ForceUpdate, s.Spec.Update.FailureAction = 1, c.action
					s.Spec.Task.Restart = &swarmapi.RestartPolicy{Condition: c.restart}
					return store.UpdateService(tx, s)
				})
				q.run()
				q.run()
				q.Store.View(func(tx store.ReadTx) {
					if status := store.GetService(tx, "db").UpdateStatus; status.State != c.want {
						q.t.Errorf("the update is %v, want %v; the members run the versions %s", status.State, c.want, q.versions())
					}
				})
				q.fate = nil
				q.changeService(force(2))
				q.expectDone("2 2 2", 1)
			})
		})
	}
}

func TestLateExitsDoNotPauseUpdate(t *testing.T) {
	inQuorum(t, func(q *quorum) {
		q.fate = func(t *swarmapi.Task) swarmapi.TaskState {
			since, _ := gogotypes.TimestampFromProto(t.Status.AppliedAt)
			if t.Spec.ForceUpdate == 1 && t.Status.State == swarmapi.TaskStateRunning && time.Since(since) > 7*time.Second {
				return swarmapi.TaskStateCompleted
			}
			return swarmapi.TaskStateRunning
		}
		q.changeService(func(s *swarmapi.ServiceSpec) {
			s.Task.ForceUpdate, s.Update.FailureAction, s.Update.Delay = 1, swarmapi.UpdateConfig_PAUSE, 25*time.Second
		})
		for range 4 {
			q.run()
		}
		q.Store.View(func(tx store.ReadTx) {
			if s := store.GetService(tx, "db"); isPaused(s) {
				q.t.Errorf("the update is %v", s.UpdateStatus)
			}
		})
	})
}

// crashesSecond makes version 1 run for a moment and crash, so many times, in the second slot that gets it.
func (q *quorum) crashesSecond(times int) func(*swarmapi.Task) swarmapi.TaskState {
	var updated []uint64
	return func(t *swarmapi.Task) swarmapi.TaskState {
		if t.Spec.ForceUpdate == 1 && !slices.Contains(updated, t.Slot) {
			updated = append(updated, t.Slot)
		}
		if t.Spec.ForceUpdate != 1 || slices.Index(updated, t.Slot) != 1 || times == 0 {
			return swarmapi.TaskStateRunning
		}
		times--
		q.report(t.ID, swarmapi.TaskStateRunning)
		return swarmapi.TaskStateFailed
	}
}

func TestUpdateMendsMissingMembers(t *testing.T) {
	for name, slots := range map[string][]uint64{"one": {3}, "two": {2, 3}, "all": {1, 2, 3}} {
		t.Run(name, func(t *testing.T) {
			inQuorum(t, func(q *quorum) {
				q.fate = func(t *swarmapi.Task) swarmapi.TaskState {
					switch {
					case t.Spec.ForceUpdate > 0 || !slices.Contains(slots, t.Slot):
						return swarmapi.TaskStateRunning
					case t.Status.State == swarmapi.TaskStateRunning:
						return swarmapi.TaskStateFailed
					}
					return swarmapi.TaskStateStarting // it never becomes healthy
				}
				q.run()
				q.changeService(force(1))
				q.expectDone("1 1 1", 1)
			})
		})
	}
}

func TestUpdateMendsMemberWithoutRestarts(t *testing.T) {
	inQuorum(t, func(q *quorum) {
		q.changeService(func(s *swarmapi.ServiceSpec) {
			s.Task.Restart = &swarmapi.RestartPolicy{Condition: swarmapi.RestartOnNone}
		})
		q.expect("0 0 0")
		q.fate = crashes(1)
		q.expect("0 0 -")
		q.changeService(force(1))
		q.expectDone("1 1 1", 1)
	})
}

func TestOtherStopsDoNotWait(t *testing.T) {
	inQuorum(t, func(q *quorum) {
		q.setThird(swarmapi.NodeStatus_DOWN)
		q.StillRuns = func(string) bool { return false }
		q.changeTask(q.task, func(t *swarmapi.Task) { t.DesiredState = swarmapi.TaskStateShutdown })
		if q.run(); !slices.Equal(q.stopped, []uint64{1}) {
			q.t.Errorf("after an order to stop slot 1, the swarm has stopped %v", q.stopped)
		}
	})
	inQuorum(t, func(q *quorum) {
		q.loseThird()
		q.setAvailability(swarmapi.NodeAvailabilityDrain)
		if q.run(); !slices.Equal(q.stopped, []uint64{1}) {
			q.t.Errorf("after a drain of node a, the swarm has stopped %v", q.stopped)
		}
	})
}
