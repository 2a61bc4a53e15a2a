package cluster

import (
	"context"
	"maps"
	"slices"
	"time"

	gogotypes "github.com/gogo/protobuf/types"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/identity"
	"github.com/moby/swarmkit/v2/manager/orchestrator"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"google.golang.org/grpc"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/cluster/volumes"
)

/* Scaling stable slots down

SwarmKit's orchestrator chooses the slots of a scale-down itself (replicated/services.go). It first removes the slots
that do not have exactly one task on a node, and then slots on the nodes that have the most. So just before the update
the leader puts a second task into each of the highest slots: a placeholder, which no node runs and no command lists.

It would be simpler to remove the highest slots' tasks together with the update. But the orchestrator deletes tasks
that it finds in unused slots, so they would lose their addresses and their grace period while they stop.

A slot above the number of replicas can still remain: if the service had it before it got the label, if the orchestrator
has preferred a slot whose task waited for a node, and after an automatic rollback, which is no request. renumberSlots
then replaces that slot by the missing one. */

const (
	// placeholderKind is the runtime of a placeholder.
	placeholderKind = "ovnd.placeholder"
	// scaleTimeout limits the wait for the orchestrator's choice.
	scaleTimeout = 5 * time.Second
)

// interceptScaling lets the leader steer the updates that scale stable slots down.
func interceptScaling(next grpc.UnaryServerInterceptor) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		update, isUpdate := req.(*swarmapi.UpdateServiceRequest)
		if c := active.Load(); isUpdate && c != nil {
			if node := c.raftNode(); node != nil && node.IsLeader() {
				return c.steerUpdate(ctx, node.MemoryStore(), update, func(req any) (any, error) { return next(ctx, req, info, handler) })
			}
		}
		return next(ctx, req, info, handler)
	}
}

// steerUpdate passes a request to SwarmKit's handler, after it has made the placeholders that the request needs.
func (l *localNode) steerUpdate(ctx context.Context, s *store.MemoryStore, req *swarmapi.UpdateServiceRequest, handle func(req any) (any, error)) (any, error) {
	var placeholders []storeChange
	s.View(func(tx store.ReadTx) { placeholders = planPlaceholders(tx, req) })
	if len(placeholders) == 0 {
		return handle(req)
	}
	// The handler checks the caller's role and the spec first, and the version last. So a wrong version makes a dry run.
	trial := *req
	trial.ServiceVersion = &swarmapi.Version{}
	if resp, err := handle(&trial); !isOutOfSequence(err) {
		return resp, err
	}
	l.scaling.Lock()
	defer l.scaling.Unlock()
	if err := volumes.Apply(s, placeholders); err != nil {
		return nil, err
	}
	resp, err := handle(req)
	if err == nil {
		awaitScaleDown(ctx, s, req.ServiceID)
		_ = renumber(s) // the next update may come before the leader's next pass, which repeats this after an error
	}
	return resp, err
}

// planPlaceholders returns the changes that create the placeholders for an update.
func planPlaceholders(tx store.ReadTx, req *swarmapi.UpdateServiceRequest) (changes []storeChange) {
	s, wanted := store.GetService(tx, req.ServiceID), req.Spec
	if s == nil || req.ServiceVersion == nil || *req.ServiceVersion != s.Meta.Version {
		return nil
	}
	if req.Rollback == swarmapi.UpdateServiceRequest_PREVIOUS {
		wanted = s.PreviousSpec
	}
	if wanted == nil || !hasStableSlots(wanted) {
		return nil
	}
	c := takeCensus(tasksOf(tx, s.ID), wanted.GetReplicated().Replicas)
	high := slices.Sorted(maps.Keys(c.high))
	for _, slot := range high[min(len(c.vacant), len(high)):] { // the orchestrator keeps a high slot for each vacant one
		t := &swarmapi.Task{
			ID: identity.NewID(), ServiceID: s.ID, Slot: slot, ServiceAnnotations: wanted.Annotations, DesiredState: swarmapi.TaskStateReady,
			Spec: swarmapi.TaskSpec{
				Runtime: &swarmapi.TaskSpec_Generic{Generic: &swarmapi.GenericRuntimeSpec{Kind: placeholderKind}},
				// The allocator holds placeholders back, except for those that it finds after an election.
				Placement: &swarmapi.Placement{Constraints: []string{"node.id==" + volumes.NoNode}},
			},
			Status: swarmapi.TaskStatus{State: swarmapi.TaskStateNew, Timestamp: gogotypes.TimestampNow()},
		}
		changes = append(changes, func(tx store.Tx) error { return store.CreateTask(tx, t) })
	}
	return changes
}

func isPlaceholder(t *swarmapi.Task) bool {
	generic := t.Spec.GetGeneric()
	return generic != nil && generic.Kind == placeholderKind
}

// awaitScaleDown returns when a service has no more slots than replicas, or after scaleTimeout.
func awaitScaleDown(ctx context.Context, s *store.MemoryStore, serviceID string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), scaleTimeout)
	defer cancel()
	for pause, excess := backoff.New(time.Millisecond, 100*time.Millisecond), true; excess && pause.Wait(ctx); {
		s.View(func(tx store.ReadTx) {
			service := store.GetService(tx, serviceID)
			if excess = service != nil && hasStableSlots(&service.Spec); excess {
				c := takeCensus(tasksOf(tx, serviceID), service.Spec.GetReplicated().Replicas)
				excess = len(c.surplus) > len(c.vacant)
			}
		})
	}
}

// A census compares the slots of a service with its number of replicas.
type census struct {
	vacant   []uint64                    // the slots up to that number that have no current task, and should have one
	high     map[uint64][]*swarmapi.Task // all tasks of the slots above that number
	surplus  []uint64                    // the high slots that have a current task
	hasEmpty bool                        // a vacant slot has no task at all
}

func takeCensus(tasks []*swarmapi.Task, replicas uint64) (c census) {
	bySlot := make(map[uint64][]*swarmapi.Task)
	for _, t := range tasks {
		bySlot[t.Slot] = append(bySlot[t.Slot], t)
	}
	for slot := uint64(1); slot <= replicas; slot++ {
		// A slot is not vacant if its restart policy has merely left it without a current task.
		own := bySlot[slot]
		mayHaveEnded := slices.ContainsFunc(own, func(t *swarmapi.Task) bool { return limitsRestarts(&t.Spec) })
		if !slices.ContainsFunc(own, isCurrent) && (!mayHaveEnded || slices.ContainsFunc(own, isRemoved)) {
			c.vacant = append(c.vacant, slot)
		}
		c.hasEmpty = c.hasEmpty || len(own) == 0
		delete(bySlot, slot)
	}
	c.high = bySlot
	for _, slot := range slices.Sorted(maps.Keys(c.high)) {
		if slices.ContainsFunc(c.high[slot], isCurrent) {
			c.surplus = append(c.surplus, slot)
		}
	}
	return c
}

// renumberSlots is renumber, once no update needs its placeholders.
func (l *localNode) renumberSlots(s *store.MemoryStore) error {
	l.scaling.Lock()
	defer l.scaling.Unlock()
	return renumber(s)
}

// renumber deletes all placeholders, and replaces the stable slots above the number of replicas by the vacant ones.
func renumber(s *store.MemoryStore) error {
	var changes []storeChange
	s.View(func(tx store.ReadTx) {
		for _, service := range stableServices(tx) {
			changes = append(changes, planRenumbering(tx, service)...)
		}
		placeholders, _ := store.FindTasks(tx, store.ByRuntime(placeholderKind)) // it fails only for other selectors
		for _, t := range placeholders {
			changes = append(changes, func(tx store.Tx) error { return deletePlaceholder(tx, t) })
		}
	})
	return volumes.Apply(s, changes)
}

// deletePlaceholder deletes a placeholder without a reaction of the orchestrator, which watches for the loss of current tasks.
func deletePlaceholder(tx store.Tx, t *swarmapi.Task) error {
	t.DesiredState = swarmapi.TaskStateRemove
	if err := store.UpdateTask(tx, t); err != nil {
		return err
	}
	return store.DeleteTask(tx, t.ID)
}

func planRenumbering(tx store.ReadTx, s *swarmapi.Service) (changes []storeChange) {
	tasks := tasksOf(tx, s.ID)
	c := takeCensus(tasks, s.Spec.GetReplicated().Replicas)
	add := func(change storeChange) { // a user may scale up again before the change is made
		changes = append(changes, func(tx store.Tx) error {
			if now := store.GetService(tx, s.ID); now == nil || now.Meta.Version != s.Meta.Version {
				return store.ErrSequenceConflict
			}
			return change(tx)
		})
	}
	// The orchestrator may have removed a low slot while an earlier pass removed the high ones.
	recount := len(c.surplus) > 0 || len(c.vacant) > 0 && volumes.IsUpdating(s)
	for _, t := range tasks {
		// The orchestrator counts a slot whose last task may not be restarted, even if that task was removed. It would then
		// leave a slot vacant, or remove a low one. So the history of high slots goes too, and a removed task loses its
		// restart policy.
		isMiscounted := isRemoved(t) && limitsRestarts(&t.Spec)
		if isMiscounted || c.high[t.Slot] != nil && !isRemoved(t) && !isPlaceholder(t) {
			add(func(tx store.Tx) error { return retire(tx, t) })
		}
		recount = recount || isMiscounted && len(c.vacant) > 0
	}
	if !recount {
		if c.hasEmpty {
			add(func(tx store.Tx) error { return recountIfEmpty(tx, s) })
		}
		return changes
	}
	clusters, _ := store.FindClusters(tx, store.All) // it fails only for other selectors
	// During an update, SwarmKit's updater may still create tasks in the high slots. If the orchestrator counted too many
	// slots then, it would delete a task that the updater waits for, and the update would never end.
	switch excess := len(c.surplus) - len(c.vacant); {
	case len(clusters) > 0 && (excess == 0 || excess > 0 && volumes.IsUpdating(s)): // the orchestrator adds no slots
		for _, slot := range c.vacant {
			add(func(tx store.Tx) error { return store.CreateTask(tx, orchestrator.NewTask(clusters[0], s, slot, "")) })
		}
	default: // the orchestrator may be at work, so this change of the version makes it count again afterwards
		add(func(tx store.Tx) error { return store.UpdateService(tx, s) })
	}
	return changes
}

// recountIfEmpty makes the orchestrator count again if a slot still has no task at all. It may have counted a removed
// task there, and does not notice when that one is deleted. Usually it has filled the slot by now, and a needless
// change of the version could make a user's next update fail.
func recountIfEmpty(tx store.Tx, s *swarmapi.Service) error {
	if !takeCensus(tasksOf(tx, s.ID), s.Spec.GetReplicated().Replicas).hasEmpty {
		return nil
	}
	return store.UpdateService(tx, s)
}

func isRemoved(t *swarmapi.Task) bool { return t.DesiredState == swarmapi.TaskStateRemove }

// limitsRestarts reports whether a task may end without a successor.
func limitsRestarts(t *swarmapi.TaskSpec) bool {
	return t.Restart != nil && (t.Restart.Condition != swarmapi.RestartOnAny || t.Restart.MaxAttempts > 0)
}

// retire removes a task as a scale-down does.
func retire(tx store.Tx, t *swarmapi.Task) error {
	if volumes.IsHeld(t) {
		return volumes.Dismiss(tx, t, volumes.NoNode)
	}
	if limitsRestarts(&t.Spec) {
		t.Spec.Restart = nil
	}
	t.DesiredState = swarmapi.TaskStateRemove
	return store.UpdateTask(tx, t)
}
