package cluster

import (
	"context"
	"errors"
	"slices"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state"
	"github.com/moby/swarmkit/v2/manager/state/raft"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/cluster/spec"
	"github.com/ovnd/ovnd/internal/util/aligned"
)

const (
	// leaderInterval is how often the volumePlacer checks whether this node leads the swarm.
	leaderInterval = time.Second
	// placerDelay lets one pass handle a burst of changes. It is shorter than the 250 ms after
	// which SwarmKit prunes the history of tasks.
	placerDelay = 20 * time.Millisecond
)

// A volumePlacer keeps tasks with their volumes. SwarmKit's scheduler knows nothing of local
// volumes, so the allocator holds back the tasks of services with spec.VolumesPin until the
// placer has given them a node. The scheduler then only confirms that node, as for a global
// service. A volumePlan has the decisions.
type volumePlacer struct{ *localNode }

// run places tasks while this node is the leader, until ctx ends.
func (p *volumePlacer) run(ctx context.Context) {
	for {
		if node := p.raftNode(); node != nil && node.IsLeader() {
			p.lead(ctx, node)
		}
		_, changed := p.current()
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-aligned.After(leaderInterval):
		}
	}
}

// lead makes a pass after each change that may matter, while node is the leader.
func (p *volumePlacer) lead(ctx context.Context, node *raft.Node) {
	s := node.MemoryStore()
	changes, cancel := state.Watch(s.WatchQueue(),
		swarmapi.EventCreateTask{}, swarmapi.EventUpdateTask{}, swarmapi.EventDeleteTask{}, swarmapi.EventUpdateService{},
		swarmapi.EventUpdateNode{}, swarmapi.EventDeleteNode{})
	defer cancel()
	due := time.After(0)
	tick := aligned.NewTicker(leaderInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			if p.raftNode() != node || !node.IsLeader() {
				return
			}
		case ev := <-changes:
			if due == nil && concernsVolumes(ev) {
				due = time.After(placerDelay)
			}
		case <-due:
			due = nil
			if err := p.placeTasks(s); err != nil {
				p.log.Debug("cannot place tasks at their volumes yet", "error", err)
				due = time.After(retryInterval)
			}
		}
	}
}

// concernsVolumes reports whether a change of the store may change a volumePlan.
func concernsVolumes(ev any) bool {
	var task *swarmapi.TaskSpec
	switch ev := ev.(type) {
	case swarmapi.EventCreateTask:
		task = &ev.Task.Spec
	case swarmapi.EventUpdateTask:
		task = &ev.Task.Spec
	case swarmapi.EventDeleteTask:
		task = &ev.Task.Spec
	case swarmapi.EventUpdateService:
		task = &ev.Service.Spec.Task
	default:
		return true
	}
	return len(spec.LocalVolumes(task)) > 0
}

// placeTasks makes a plan and carries it out. Nodes come first, and the first error ends it: the
// places of tasks rely on the labels.
func (p *volumePlacer) placeTasks(s *store.MemoryStore) error {
	var plan *volumePlan
	var err error
	s.View(func(tx store.ReadTx) { plan, err = readVolumePlan(tx) })
	if err != nil {
		return err
	}
	plan.isDeleted = p.isDeleted
	plan.decide()
	var changes []func(store.Tx) error
	for _, n := range plan.changedNodes {
		changes = append(changes, func(tx store.Tx) error { return store.UpdateNode(tx, n) })
	}
	for _, t := range plan.changedTasks {
		changes = append(changes, func(tx store.Tx) error { return store.UpdateTask(tx, t) })
	}
	for _, t := range plan.deletedTasks {
		changes = append(changes, func(tx store.Tx) error { return store.DeleteTask(tx, t.ID) })
	}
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

// isDeleted reports whether a node lacks a volume. The leader knows only its own.
func (p *volumePlacer) isDeleted(nodeID, volume string) bool {
	return p.cfg.HasVolume != nil && nodeID == p.NodeID() && !p.cfg.HasVolume(volume)
}

// readVolumePlan returns a plan for the services that have local volumes, or tasks that are held.
func readVolumePlan(tx store.ReadTx) (*volumePlan, error) {
	services, err := store.FindServices(tx, store.All)
	fresh, freshErr := store.FindTasks(tx, store.ByTaskState(swarmapi.TaskStateNew))
	if err := errors.Join(err, freshErr); err != nil {
		return nil, err
	}
	fresh = slices.DeleteFunc(fresh, func(t *swarmapi.Task) bool { return !isHeld(t) })
	plan := &volumePlan{policies: make(map[string]string)}
	for _, s := range services {
		holds := slices.ContainsFunc(fresh, func(t *swarmapi.Task) bool { return t.ServiceID == s.ID })
		if !holds && (spec.IsGlobal(&s.Spec) || len(spec.LocalVolumes(&s.Spec.Task)) == 0) {
			continue
		}
		tasks, err := store.FindTasks(tx, store.ByServiceID(s.ID))
		if err != nil {
			return nil, err
		}
		plan.policies[s.ID] = spec.VolumePolicy(&s.Spec.Annotations, &s.Spec.Task)
		plan.tasks = append(plan.tasks, tasks...)
	}
	if len(plan.tasks) > 0 {
		plan.nodes, err = store.FindNodes(tx, store.All)
	}
	return plan, err
}
