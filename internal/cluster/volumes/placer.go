package volumes

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state"
	"github.com/moby/swarmkit/v2/manager/state/raft"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/wakeup"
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
	// Finder asks the nodes for their volumes, and Copier moves volumes. Without them only labels count.
	Finder model.VolumeFinder
	Copier model.VolumeCopier
	// Renumber begins each pass. It removes the stable slots above a service's number of replicas.
	Renumber func(*store.MemoryStore) error
	// PlanAddrs returns the addresses for the held tasks of stable slots, by task ID, and the changes that keep these
	// addresses reserved; may be nil.
	PlanAddrs func(store.ReadTx) (map[string]Addrs, []func(store.Tx) error)

	surveys map[string]*survey // by the ID of a held task
}

// Lead makes a pass after each change that may matter, while node is the leader.
func (p *Placer) Lead(ctx context.Context, node *raft.Node) {
	s := node.MemoryStore()
	changes, cancel := state.Watch(s.WatchQueue(),
		swarmapi.EventCreateTask{}, swarmapi.EventUpdateTask{}, swarmapi.EventDeleteTask{}, swarmapi.EventUpdateService{},
		swarmapi.EventDeleteService{}, swarmapi.EventUpdateNode{}, swarmapi.EventDeleteNode{},
		swarmapi.EventCreateResource{}, swarmapi.EventUpdateResource{}, swarmapi.EventDeleteResource{})
	defer cancel()
	var movers sync.WaitGroup
	defer movers.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	begun := make(map[string]bool)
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
			err := errors.Join(p.Renumber(s), markOutages(s), p.placeTasks(ctx, s))
			for _, m := range dueMoves(s, begun) {
				movers.Go(func() { (&mover{Move: m, log: p.Log, store: s, finder: p.Finder, copier: p.Copier}).run(ctx) })
			}
			if err != nil {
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
		return label.StableSlots.Of(ev.Service.Spec.Annotations.Labels)
	case swarmapi.EventUpdateService:
		if ev.OldService != nil && label.StableSlots.Of(ev.OldService.Spec.Annotations.Labels) {
			return true
		}
		service, task = &ev.Service.Spec.Annotations, &ev.Service.Spec.Task
	case swarmapi.EventCreateResource:
		return ev.Resource.Kind == MoveKind
	case swarmapi.EventUpdateResource:
		return ev.Resource.Kind == MoveKind
	case swarmapi.EventDeleteResource:
		return ev.Resource.Kind == MoveKind
	default:
		return true
	}
	return len(spec.LocalVolumes(task)) > 0 || spec.VolumePolicy(service, task) == label.VolumesPin || label.StableSlots.Of(service.Labels)
}

// markOutages makes the changes of reviewOutages.
func markOutages(s *store.MemoryStore) error {
	var changes []func(store.Tx) error
	s.View(func(tx store.ReadTx) { changes = reviewOutages(tx) })
	return Apply(s, changes)
}

// dueMoves returns the moves that can begin, and adds them to begun. A move waits for the earlier ones that use the same
// copy of a volume.
func dueMoves(s *store.MemoryStore, begun map[string]bool) (due []*Move) {
	var moves []*Move
	s.View(func(tx store.ReadTx) { moves = ReadMoves(tx) })
	maps.DeleteFunc(begun, func(id string, _ bool) bool {
		return !slices.ContainsFunc(moves, func(m *Move) bool { return m.ID == id })
	})
	for i, m := range moves {
		if !begun[m.ID] && !slices.ContainsFunc(moves[:i], m.overlaps) {
			begun[m.ID], due = true, append(due, m)
		}
	}
	return due
}

// placeTasks makes plans and carries them out, until none needs a survey. The first error ends it.
func (p *Placer) placeTasks(ctx context.Context, s *store.MemoryStore) error {
	for {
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
		if p.Finder != nil {
			plan.surveys = p.surveysOf(plan.tasks)
		}
		plan.decide()
		if err := Apply(s, slices.Concat(changes, plan.changes())); err != nil || len(plan.unsurveyed) == 0 {
			return err
		}
		if err := p.surveyFor(ctx, s, plan.unsurveyed); err != nil {
			return err
		}
	}
}

// surveysOf forgets the surveys of all tasks but the held ones among these, and returns the rest.
func (p *Placer) surveysOf(tasks []*swarmapi.Task) map[string]*survey {
	kept := make(map[string]*survey)
	for _, t := range tasks {
		if s := p.surveys[t.ID]; s != nil && IsHeld(t) {
			kept[t.ID] = s
		}
	}
	p.surveys = kept
	return kept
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
