package cluster

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	gogotypes "github.com/gogo/protobuf/types"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/orchestrator/replicated"
	"github.com/moby/swarmkit/v2/manager/state"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A slotLab is a manager with the network "net", and a service "db" on it that has yet to be created.
type slotLab struct {
	*child
	id   string
	spec swarm.ServiceSpec
}

var stableLabel = map[string]string{label.StableSlots.Key: "stable"}

func newSlotLab(t *testing.T, subnet string, replicas uint64) *slotLab {
	l := &slotLab{child: taskNode(t), spec: serviceOnNet("db", replicas, "")}
	ipam := &network.IPAM{Config: []network.IPAMConfig{{Subnet: netip.MustParsePrefix(subnet)}}}
	l.must(request{Op: "create", Create: network.CreateRequest{Name: "net", IPAM: ipam}}, nil)
	l.spec.Labels = stableLabel
	return l
}

func serviceOnNet(name string, replicas uint64, fixed string) swarm.ServiceSpec {
	s := testService(name, "sleep", replicas)
	s.UpdateConfig.Parallelism = 0
	s.TaskTemplate.Networks = []swarm.NetworkAttachmentConfig{{Target: "net"}}
	if fixed != "" {
		s.TaskTemplate.Networks[0].DriverOpts = map[string]string{model.OptionFixedAddr: fixed}
	}
	return s
}

// tryUpdate returns the warnings or the error of an update. It repeats one that has met a change by the leader.
func (l *slotLab) tryUpdate(rollback string) (warnings, err string) {
	l.t.Helper()
	var resp swarm.ServiceUpdateResponse
	eventually.True(l.t, "the update", func() bool {
		err = l.call(request{Op: "update", Target: l.id, Service: l.spec, Data: rollback}, &resp)
		return !strings.Contains(err, "out of sequence")
	})
	return strings.Join(resp.Warnings, "\n"), err
}

// scale sends the spec with a number of replicas, and returns the warnings.
func (l *slotLab) scale(replicas uint64) string {
	l.t.Helper()
	l.spec.Mode.Replicated.Replicas = &replicas
	warnings, err := l.tryUpdate("")
	if err != "" {
		l.t.Fatal(err)
	}
	return warnings
}

// await waits until exactly these slots have tasks, which run with the latest spec. It returns their IDs and addresses.
func (l *slotLab) await(slots ...int) (ids, addrs map[int]string) {
	l.t.Helper()
	eventually.NoError(l.t, fmt.Sprint("the slots ", slots), func() error {
		ids, addrs = make(map[int]string), make(map[int]string)
		for _, t := range l.tasks(l.id, nil) {
			if inState(swarm.TaskStateShutdown, swarm.TaskStateRejected, swarm.TaskStateFailed)(t) {
				continue
			}
			if !running(t) || t.Spec.ForceUpdate != l.spec.TaskTemplate.ForceUpdate {
				return fmt.Errorf("slot %d is %s, and should be %s: %s", t.Slot, t.Status.State, t.DesiredState, t.Status.Err)
			}
			ids[t.Slot] = t.ID
			for _, na := range t.NetworksAttachments {
				addrs[t.Slot] += fmt.Sprint(na.Addresses)
			}
		}
		if got := slices.Sorted(maps.Keys(ids)); !slices.Equal(got, slots) {
			return fmt.Errorf("the slots are %v", got)
		}
		return nil
	})
	return ids, addrs
}

func (l *slotLab) wantAddrs(when string, want map[int]string) {
	l.t.Helper()
	if _, got := l.await(slices.Sorted(maps.Keys(want))...); !maps.Equal(got, want) {
		l.t.Fatalf("%s the addresses are %v, want %v", when, got, want)
	}
}

func (l *slotLab) wantText(got, want string) {
	l.t.Helper()
	if !strings.Contains(got, want) {
		l.t.Errorf("the manager says %q, want %q", got, want)
	}
}

func TestStableAddresses(t *testing.T) {
	l := newSlotLab(t, "10.70.0.0/24", 3)
	l.spec.EndpointSpec = &swarm.EndpointSpec{Ports: []swarm.PortConfig{{TargetPort: 80}}}
	l.id = l.create(l.spec)
	_, addrs := l.await(1, 2, 3)

	l.spec.TaskTemplate.ForceUpdate++
	l.scale(3)
	l.wantAddrs("after an update", addrs)

	// A task that finds no node must not keep the address from its successor.
	l.spec.TaskTemplate.Placement = &swarm.Placement{Constraints: []string{"node.labels.none==true"}}
	l.scale(3)
	l.awaitWaiting(l.id, 3, "no suitable node")
	l.spec.TaskTemplate.Placement = nil
	l.scale(3)
	l.wantAddrs("after a wait for a node", addrs)

	// A new leader's allocator begins at the start of the subnet.
	l.scale(0)
	l.awaitTasks("no history", l.id, 0, nil)
	l.stop()
	l.child = l.restarted().ready()
	other := serviceOnNet("other", 4, "")
	other.EndpointSpec = l.spec.EndpointSpec
	l.awaitTasks("the other service", l.create(other), 4, running)
	l.scale(3)
	l.wantAddrs("after a scale to 0 and a restart", addrs)
}

func TestSlotsFollowFixedAddress(t *testing.T) {
	l := newSlotLab(t, "10.70.0.0/24", 3)
	from := func(first string) { l.spec.TaskTemplate.Networks = serviceOnNet("", 0, first).TaskTemplate.Networks }
	from("10.70.0.2") // the VIP would get it
	want := map[int]string{1: "[10.70.0.2/24]", 2: "[10.70.0.3/24]", 3: "[10.70.0.4/24]"}
	l.id = l.create(l.spec)
	l.wantAddrs("at first", want)
	l.must(request{Op: "rmservice", Target: l.id}, nil)
	l.id = l.create(l.spec)
	l.wantAddrs("in a new service", want)

	from("10.70.0.100")
	l.spec.TaskTemplate.ForceUpdate++
	l.wantText(l.scale(3), "move to the addresses 10.70.0.100 to 10.70.0.102")
	l.wantAddrs("after a change", map[int]string{1: "[10.70.0.100/24]", 2: "[10.70.0.101/24]", 3: "[10.70.0.102/24]"})
	l.create(serviceOnNet("neighbour", 0, "10.70.0.152"))
	for first, want := range map[string]string{
		"10.70.0.101": "by task db.",
		"10.70.0.150": "10.70.0.152 is in use on network net by service neighbour",
		"10.70.0.253": "broadcast address",
	} {
		from(first)
		_, err := l.tryUpdate("")
		l.wantText(err, want)
	}
	from("10.70.0.100")
	l.scale(1)
	l.await(1)
	l.wantText(l.call(request{Op: "service", Service: serviceOnNet("thief", 0, "10.70.0.102")}, nil), "by service db")
	l.spec.Labels = nil // the address would become the VIP
	_, err := l.tryUpdate("")
	l.wantText(err, "by task db.1")
}

func TestSlotsNeedRoom(t *testing.T) {
	l := newSlotLab(t, "10.70.0.0/29", 4) // five addresses, of which the VIP and the node take two
	l.wantText(l.call(request{Op: "service", Service: l.spec}, nil), "need 6 more addresses, and 5 are free")
	*l.spec.Mode.Replicated.Replicas = 3
	l.id = l.create(l.spec)
	_, addrs := l.await(1, 2, 3)
	*l.spec.Mode.Replicated.Replicas = 4
	_, err := l.tryUpdate("")
	l.wantText(err, "no room for 4 stable slots")

	l.scale(1)
	l.await(1)
	other := serviceOnNet("other", 1, "")
	other.EndpointSpec = &swarm.EndpointSpec{Mode: swarm.ResolutionModeDNSRR}
	waiting := l.create(other)
	l.awaitWaiting(waiting, 1, "no more room")
	l.scale(3)
	l.wantAddrs("in a full subnet", addrs)

	l.scale(1)
	l.spec.Labels = nil
	l.wantText(l.scale(1), "loses the label")
	l.awaitTasks("the addresses are free", waiting, 1, running)
}

// lopsided runs three slots on the first node, and slot 4 on another manager, which it returns. SwarmKit would remove slot 3 first.
func (l *slotLab) lopsided() (follower *child, ids, addrs map[int]string) {
	l.id = l.create(l.spec)
	l.await(1, 2, 3)
	follower = startChild(l.t, l.join("127.0.0.3", swarm.NodeRoleManager)).ready()
	l.setAvailability("node-2", "pause")
	l.scale(4)
	ids, addrs = l.await(1, 2, 3, 4)
	l.setAvailability("node-2", "active")
	return follower, ids, addrs
}

func TestScaleDownRemovesHighestSlots(t *testing.T) {
	l := newSlotLab(t, "10.70.0.0/24", 3)
	l.spec.TaskTemplate.RestartPolicy.Condition = swarm.RestartPolicyConditionNone
	follower, before, addrs := l.lopsided()
	delete(before, 4)
	for _, way := range []struct {
		manager  *child
		rollback string
	}{{l.child, ""}, {l.child, "previous"}, {follower, ""}} {
		l.child, *l.spec.Mode.Replicated.Replicas = way.manager, 3
		if _, err := l.tryUpdate(way.rollback); err != "" {
			t.Fatal(err)
		}
		if after, _ := l.await(1, 2, 3); !maps.Equal(after, before) {
			t.Fatalf("the tasks were %v, and are %v", before, after)
		}
		l.awaitTasks("slot 4 is gone", l.id, 3, nil)
		l.scale(4)
		l.wantAddrs("after a scale-up", addrs)
	}

	// With an update, which has to reach all the remaining slots.
	l.spec.TaskTemplate.ForceUpdate++
	l.scale(3)
	delete(addrs, 4)
	l.wantAddrs("after an update", addrs)
}

// The orchestrator keeps a slot on each node, so SwarmKit often rolls back a high slot that the leader is replacing.
func TestAutomaticRollbackLeavesLowestSlots(t *testing.T) {
	l := newSlotLab(t, "10.70.0.0/24", 3)
	l.id = l.create(l.spec)
	_, addrs := l.await(1, 2, 3)
	startChild(t, l.join("127.0.0.3", swarm.NodeRoleWorker)).ready()
	startChild(t, l.join("127.0.0.4", swarm.NodeRoleWorker)).ready()
	c := l.spec.TaskTemplate.ContainerSpec
	c.Image, c.Args = "end", []string{"1", "200ms"}
	l.spec.UpdateConfig = &swarm.UpdateConfig{Parallelism: 1, Monitor: patience, FailureAction: swarm.UpdateFailureActionRollback}
	l.wantText(l.scale(5), "several slots may restart")
	eventually.NoError(t, "the rollback", func() error {
		var s swarm.Service
		l.must(request{Op: "inspect-service", Target: l.id}, &s)
		if s.UpdateStatus == nil || s.UpdateStatus.State != swarm.UpdateStateRollbackCompleted {
			return fmt.Errorf("the update's status is %+v", s.UpdateStatus)
		}
		return nil
	})
	l.wantAddrs("after the rollback", addrs)
}

func TestLabelAdoptsRunningSlots(t *testing.T) {
	l := newSlotLab(t, "10.70.0.0/24", 3)
	l.spec.Labels = nil
	_, before, addrs := l.lopsided()
	l.scale(3)
	l.await(1, 2, 4)

	l.spec.Labels = stableLabel
	l.wantText(l.scale(3), "stops db.4, and starts db.3")
	after, now := l.await(1, 2, 3)
	if after[1] != before[1] || after[2] != before[2] {
		t.Errorf("the tasks were %v, and are %v", before, after)
	}
	l.spec.Labels = nil
	l.scale(3)
	l.spec.Labels = stableLabel
	l.spec.TaskTemplate.ForceUpdate++
	l.wantText(l.scale(3), "restarts db.1, db.2, db.3")
	l.wantAddrs("after an update", map[int]string{1: addrs[1], 2: addrs[2], 3: now[3]})
}

// SwarmKit alone would take the tasks that still stop for slots that must not restart.
func TestScaleUpWhileSlotsStop(t *testing.T) {
	l := newSlotLab(t, "10.70.0.0/24", 3)
	l.spec.TaskTemplate.RestartPolicy.Condition = swarm.RestartPolicyConditionNone
	l.id = l.create(l.spec)
	_, addrs := l.await(1, 2, 3)
	l.scale(0)
	l.scale(2)
	delete(addrs, 3)
	l.wantAddrs("after a scale-up", addrs)
}

// A slotStore has the service "db", whose stable slots never restart, and no node that would run its tasks.
type slotStore struct {
	*store.MemoryStore
	t       *testing.T
	service *swarmapi.Service
}

// newSlotStore stores the service and its tasks, and starts SwarmKit's orchestrator.
func newSlotStore(t *testing.T, replicas uint64, tasks ...*swarmapi.Task) *slotStore {
	s := &slotStore{store.NewMemoryStore(nil), t, &swarmapi.Service{ID: "db", Spec: swarmapi.ServiceSpec{
		Annotations: swarmapi.Annotations{Name: "db", Labels: stableLabel},
		Mode:        &swarmapi.ServiceSpec_Replicated{Replicated: &swarmapi.ReplicatedService{Replicas: replicas}},
		Task: swarmapi.TaskSpec{
			Runtime: &swarmapi.TaskSpec_Container{Container: new(swarmapi.ContainerSpec)},
			Restart: &swarmapi.RestartPolicy{Condition: swarmapi.RestartOnNone},
		},
	}}}
	t.Cleanup(func() { s.Close() })
	s.change(func(tx store.Tx) error {
		err := store.CreateService(tx, s.service)
		for _, task := range tasks {
			task.ServiceID, task.Spec = "db", s.service.Spec.Task
			err = errors.Join(err, store.CreateTask(tx, task))
		}
		return err
	})
	orchestrator := replicated.NewReplicatedOrchestrator(s.MemoryStore)
	go func() { _ = orchestrator.Run(t.Context()) }() // without it the waits fail
	t.Cleanup(orchestrator.Stop)
	return s
}

func (s *slotStore) change(f func(store.Tx) error) {
	s.t.Helper()
	if err := s.Update(f); err != nil {
		s.t.Fatal(err)
	}
}

// await waits until the service's tasks meet a condition.
func (s *slotStore) await(what string, holds func([]*swarmapi.Task) bool) {
	s.t.Helper()
	eventually.True(s.t, what, func() (ok bool) {
		s.View(func(tx store.ReadTx) { ok = holds(tasksOf(tx, "db")) })
		return ok
	})
}

// The orchestrator has counted the removed tasks of a scale-down, which were deleted before the leader's next pass.
func TestEmptySlotIsFilled(t *testing.T) {
	s := newSlotStore(t, 2, &swarmapi.Task{ID: "removed", Slot: 1, DesiredState: swarmapi.TaskStateRemove})
	s.await("one slot has a task", func(tasks []*swarmapi.Task) bool { return len(slices.DeleteFunc(tasks, isRemoved)) == 1 })
	s.change(func(tx store.Tx) error { return store.DeleteTask(tx, "removed") })
	if err := new(localNode).renumberSlots(s.MemoryStore); err != nil {
		t.Fatal(err)
	}
	s.await("both slots have a task", func(tasks []*swarmapi.Task) bool { return len(tasks) == 2 })
}

// SwarmKit alone would still count the slot that stops, and so remove slot 2 as well.
func TestUpdateWhileSlotStops(t *testing.T) {
	s := newSlotStore(t, 3)
	s.await("three slots have a task", func(tasks []*swarmapi.Task) bool { return len(tasks) == 3 })
	var highest string
	s.change(func(tx store.Tx) error {
		err := errors.Join(store.CreateNode(tx, &swarmapi.Node{ID: "a"}), store.CreateNode(tx, &swarmapi.Node{ID: "b"}))
		for _, task := range tasksOf(tx, "db") {
			task.NodeID, task.Status.State = "a", swarmapi.TaskStateRunning
			if task.Slot == 3 {
				task.NodeID, highest = "b", task.ID
			}
			err = errors.Join(err, store.UpdateTask(tx, task))
		}
		return err
	})
	smaller := s.service.Copy()
	smaller.Spec.GetReplicated().Replicas = 2
	update := func(tx store.Tx) error { return store.UpdateService(tx, smaller) }
	req := &swarmapi.UpdateServiceRequest{ServiceID: "db", ServiceVersion: &s.service.Meta.Version, Spec: &smaller.Spec}
	_, err := new(localNode).steerUpdate(t.Context(), s.MemoryStore, req, func(got any) (any, error) {
		if got != req { // the dry run
			return nil, store.ErrSequenceConflict
		}
		return nil, s.Update(update)
	})
	if err != nil {
		t.Fatal(err)
	}
	s.change(func(tx store.Tx) error {
		stopping := store.GetTask(tx, highest)
		stopping.Status.Timestamp = gogotypes.TimestampNow() // its node's report
		return errors.Join(store.UpdateTask(tx, stopping), update(tx))
	})
	s.await("slot 3 is gone", func(tasks []*swarmapi.Task) bool {
		if slices.ContainsFunc(tasks, func(task *swarmapi.Task) bool { return task.Slot < 3 && isRemoved(task) }) {
			t.Error("the update has removed a low slot")
		}
		return len(tasks) == 2 || t.Failed()
	})
}

// The interceptor runs before SwarmKit has checked the caller's role.
func TestRefusedScaleDownChangesNothing(t *testing.T) {
	s := store.NewMemoryStore(nil)
	defer s.Close()
	service := &swarmapi.Service{ID: "db", Spec: swarmapi.ServiceSpec{
		Annotations: swarmapi.Annotations{Name: "db", Labels: stableLabel}, Mode: &swarmapi.ServiceSpec_Replicated{Replicated: new(swarmapi.ReplicatedService)},
	}}
	err := s.Update(func(tx store.Tx) error {
		return errors.Join(store.CreateService(tx, service), store.CreateTask(tx, &swarmapi.Task{ID: "one", ServiceID: "db", Slot: 1}))
	})
	if err != nil {
		t.Fatal(err)
	}
	denied := errors.New("permission denied")
	req := &swarmapi.UpdateServiceRequest{ServiceID: "db", ServiceVersion: &service.Meta.Version, Spec: &service.Spec}
	_, err = new(localNode).steerUpdate(t.Context(), s, req, func(any) (any, error) { return nil, denied })
	s.View(func(tx store.ReadTx) {
		if tasks := tasksOf(tx, "db"); err != denied || len(tasks) != 1 {
			t.Errorf("the error is %v, and the service has %d tasks", err, len(tasks))
		}
	})
}

// Slot 2 has lost its new task to the orchestrator's scale-down, and the updater has just created tasks in slots 3 and 4.
func TestRenumberingLeavesUpdaterAlone(t *testing.T) {
	s := store.NewMemoryStore(nil)
	defer s.Close()
	service := &swarmapi.Service{
		ID: "db", UpdateStatus: &swarmapi.UpdateStatus{State: swarmapi.UpdateStatus_ROLLBACK_STARTED},
		Spec: swarmapi.ServiceSpec{
			Annotations: swarmapi.Annotations{Name: "db", Labels: stableLabel},
			Mode:        &swarmapi.ServiceSpec_Replicated{Replicated: &swarmapi.ReplicatedService{Replicas: 2}},
			Task:        swarmapi.TaskSpec{Runtime: &swarmapi.TaskSpec_Container{Container: new(swarmapi.ContainerSpec)}},
		},
	}
	err := s.Update(func(tx store.Tx) error {
		err := errors.Join(store.CreateCluster(tx, &swarmapi.Cluster{ID: "swarm"}), store.CreateService(tx, service))
		for i, desired := range []swarmapi.TaskState{swarmapi.TaskStateRunning, swarmapi.TaskStateShutdown, swarmapi.TaskStateReady, swarmapi.TaskStateReady} {
			err = errors.Join(err, store.CreateTask(tx, &swarmapi.Task{ID: fmt.Sprint(i), ServiceID: "db", Slot: uint64(i + 1), DesiredState: desired}))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	serviceChanges, cancel := state.Watch(s.WatchQueue(), swarmapi.EventUpdateService{}, swarmapi.EventDeleteService{})
	defer cancel()
	if err := new(localNode).renumberSlots(s); err != nil {
		t.Fatal(err)
	}
	var slots []uint64
	s.View(func(tx store.ReadTx) {
		for _, task := range tasksOf(tx, "db") {
			if isCurrent(task) {
				slots = append(slots, task.Slot)
			}
		}
	})
	if slices.Sort(slots); !slices.Equal(slots, []uint64{1, 2}) {
		t.Errorf("the slots %v have a current task, want 1 and 2", slots)
	}
	if err := s.Update(func(tx store.Tx) error { return store.DeleteService(tx, "db") }); err != nil {
		t.Fatal(err)
	}
	if _, changed := (<-serviceChanges).(swarmapi.EventUpdateService); changed {
		t.Error("the service has changed, which makes the orchestrator count its slots")
	}
}

// The scheduler judges all waiting tasks of a spec by any one of them. A held task that was removed must not be that one.
func TestRetiredTaskNeverReachesScheduler(t *testing.T) {
	s := store.NewMemoryStore(nil)
	defer s.Close()
	updates, cancel := state.Watch(s.WatchQueue(), swarmapi.EventUpdateTask{})
	defer cancel()
	held := &swarmapi.Task{ID: "held", Slot: 4, ServiceAnnotations: swarmapi.Annotations{Labels: stableLabel}}
	held.Spec.Runtime = &swarmapi.TaskSpec_Container{Container: new(swarmapi.ContainerSpec)}
	if err := s.Update(func(tx store.Tx) error { return errors.Join(store.CreateTask(tx, held), retire(tx, held)) }); err != nil {
		t.Fatal(err)
	}
	if seen := (<-updates).(swarmapi.EventUpdateTask).Task; seen.NodeID == "" && seen.Status.State >= swarmapi.TaskStatePending {
		t.Errorf("the scheduler sees a task in state %v without a node", seen.Status.State)
	}
}

// The third member finds no node. An update leaves the other two running, until it mends the third.
func TestUpdateWaitsForMissingMember(t *testing.T) {
	tier.CI(t)
	l := newSlotLab(t, "10.70.0.0/24", 2)
	l.spec.UpdateConfig.Parallelism = 1
	var node swarm.Node
	l.must(request{Op: "node", Target: l.name}, &node)
	l.spec.TaskTemplate.Resources = &swarm.ResourceRequirements{Reservations: &swarm.Resources{NanoCPUs: node.Description.Resources.NanoCPUs * 2 / 5}}
	l.id = l.create(l.spec)
	ids, _ := l.await(1, 2)
	l.scale(3)
	l.awaitWaiting(l.id, 1, "insufficient resources")

	waits := func(t swarm.Task) bool { return strings.Contains(t.Status.Err, "the update waits for db.3") }
	eventually.True(t, "an update comes to a member that runs", func() bool { // it takes the slots in random order
		if len(l.tasks(l.id, waits)) > 0 {
			return true
		}
		l.spec.TaskTemplate.ForceUpdate++
		l.scale(3)
		time.Sleep(300 * time.Millisecond)
		return false
	})
	current := l.tasks(l.id, func(t swarm.Task) bool { return running(t) && t.DesiredState == swarm.TaskStateRunning })
	if current[ids[1]].ID == "" || current[ids[2]].ID == "" {
		t.Errorf("of the tasks %v, these are listed as running: %v", ids, slices.Collect(maps.Keys(current)))
	}
	l.spec.TaskTemplate.Resources = nil
	l.spec.TaskTemplate.ForceUpdate++
	l.scale(3)
	l.await(1, 2, 3)
}
