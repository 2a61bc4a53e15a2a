package volumes

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state"
	"github.com/moby/swarmkit/v2/manager/state/raft"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/wait/wakeup"
)

const (
	// LeaderInterval is how often to check whether this node leads the swarm.
	LeaderInterval = time.Second
	// retryDelay is the time after a pass that has failed.
	retryDelay = 100 * time.Millisecond
	// placerDelay lets one pass handle a burst of changes. It is shorter than the 250 ms after
	// which SwarmKit prunes the history of tasks.
	placerDelay = 20 * time.Millisecond
)

// A Placer gives held tasks their nodes.
type Placer struct {
	Log *slog.Logger
	// RaftNode returns this node's raft node, or nil.
	RaftNode func() *raft.Node
	// IsDeleted reports whether a node is known to lack a volume; may be nil.
	IsDeleted func(nodeID, volume string) bool
	// Renumber begins each pass. It removes the stable slots above a service's number of replicas.
	Renumber func(*store.MemoryStore) error
	// PlanAddrs returns the addresses for the held tasks of stable slots, by task ID, and the changes that keep these
	// addresses reserved; may be nil.
	PlanAddrs func(store.ReadTx) (map[string]Addrs, []func(store.Tx) error)
}

// Lead makes a pass after each change that may matter, while node is the leader.
func (p *Placer) Lead(ctx context.Context, node *raft.Node) {
	s := node.MemoryStore()
	changes, cancel := state.Watch(s.WatchQueue(),
		swarmapi.EventCreateTask{}, swarmapi.EventUpdateTask{}, swarmapi.EventDeleteTask{}, swarmapi.EventUpdateService{},
		swarmapi.EventDeleteService{}, swarmapi.EventUpdateNode{}, swarmapi.EventDeleteNode{})
	defer cancel()
	due := time.After(0)
	tick := wakeup.NewAlignedTicker(LeaderInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			if p.RaftNode() != node || !node.IsLeader() {
				return
			}
		case ev := <-changes:
			if due == nil && concernsVolumes(ev) {
				due = time.After(placerDelay)
			}
		case <-due:
			due = nil
			if err := errors.Join(p.Renumber(s), markOutages(s), p.placeTasks(s)); err != nil {
				p.Log.Debug("cannot place tasks at their volumes yet", "error", err)
				due = time.After(retryDelay)
			}
		}
	}
}

// concernsVolumes reports whether a change of the store may need a pass.
func concernsVolumes(ev any) bool {
	var service *swarmapi.Annotations
	var task *swarmapi.TaskSpec
	switch ev := ev.(type) {
	case swarmapi.EventCreateTask:
		service, task = &ev.Task.ServiceAnnotations, &ev.Task.Spec
	case swarmapi.EventUpdateTask:
		service, task = &ev.Task.ServiceAnnotations, &ev.Task.Spec
	case swarmapi.EventDeleteTask:
		service, task = &ev.Task.ServiceAnnotations, &ev.Task.Spec
	case swarmapi.EventDeleteService:
		return model.HasStableSlots(ev.Service.Spec.Annotations.Labels)
	case swarmapi.EventUpdateService:
		if ev.OldService != nil && model.HasStableSlots(ev.OldService.Spec.Annotations.Labels) {
			return true
		}
		service, task = &ev.Service.Spec.Annotations, &ev.Service.Spec.Task
	default:
		return true
	}
	return len(spec.LocalVolumes(task)) > 0 || spec.VolumePolicy(service, task) == spec.VolumesPin || model.HasStableSlots(service.Labels)
}

// markOutages makes the changes of reviewOutages.
func markOutages(s *store.MemoryStore) error {
	var changes []func(store.Tx) error
	s.View(func(tx store.ReadTx) { changes = reviewOutages(tx) })
	return Apply(s, changes)
}

// placeTasks makes a plan and carries it out. Tasks come last, and the first error ends it: the
// places of tasks rely on the reserved addresses and the nodes' labels.
func (p *Placer) placeTasks(s *store.MemoryStore) error {
	var plan *volumePlan
	var changes []func(store.Tx) error
	var err error
	s.View(func(tx store.ReadTx) {
		if plan, err = readVolumePlan(tx); err == nil && p.PlanAddrs != nil {
			plan.addrs, changes = p.PlanAddrs(tx)
		}
	})
	if err != nil {
		return err
	}
	plan.isDeleted = p.IsDeleted
	plan.decide()
	for _, n := range plan.changedNodes {
		changes = append(changes, func(tx store.Tx) error { return store.UpdateNode(tx, n) })
	}
	for _, t := range plan.changedTasks {
		changes = append(changes, func(tx store.Tx) error { return store.UpdateTask(tx, t) })
	}
	for _, t := range plan.deletedTasks {
		changes = append(changes, func(tx store.Tx) error { return store.DeleteTask(tx, t.ID) })
	}
	return Apply(s, changes)
}

// Apply makes changes in their order, until one fails.
func Apply(s *store.MemoryStore, changes []func(store.Tx) error) error {
	if len(changes) == 0 {
		return nil
	}
	return s.Batch(func(b *store.Batch) error {
		for _, change := range changes {
			if err := b.Update(change); err != nil {
				return err
			}
		}
		return nil
	})
}

// readVolumePlan returns a plan for the services that have local volumes, stable slots, or tasks that are held.
func readVolumePlan(tx store.ReadTx) (*volumePlan, error) {
	services, err := store.FindServices(tx, store.All)
	fresh, freshErr := store.FindTasks(tx, store.ByTaskState(swarmapi.TaskStateNew))
	if err := errors.Join(err, freshErr); err != nil {
		return nil, err
	}
	fresh = slices.DeleteFunc(fresh, func(t *swarmapi.Task) bool { return !IsHeld(t) })
	plan := &volumePlan{policies: make(map[string]string), stable: make(map[string]*swarmapi.ReplicatedService), resumable: make(map[slotKey]*swarmapi.Task)}
	for _, s := range services {
		holds := slices.ContainsFunc(fresh, func(t *swarmapi.Task) bool { return t.ServiceID == s.ID })
		if model.HasStableSlots(s.Spec.Annotations.Labels) {
			plan.stable[s.ID] = s.Spec.GetReplicated()
		}
		if !holds && plan.stable[s.ID] == nil && (spec.IsGlobal(&s.Spec) || len(spec.LocalVolumes(&s.Spec.Task)) == 0) {
			continue
		}
		tasks, err := store.FindTasks(tx, store.ByServiceID(s.ID))
		if err != nil {
			return nil, err
		}
		plan.policies[s.ID] = spec.VolumePolicy(&s.Spec.Annotations, &s.Spec.Task)
		plan.tasks = append(plan.tasks, tasks...)
	}
	for _, t := range plan.tasks {
		if MayResume(tx, t) {
			plan.resumable[slotOf(t)] = t
		}
	}
	if len(plan.tasks) > 0 {
		plan.nodes, err = store.FindNodes(tx, store.All)
	}
	return plan, err
}
