package workload

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

/* One task at a time in a slot with volumes

SwarmKit starts a successor without waiting for its predecessor if the node was down, if the leader has changed, if
the stop takes over a minute, and if the service was removed and created again. Two databases then write to one
directory. Only the node knows when the old processes have ended, so the node keeps the successor waiting.
Read-only mounts do not count: a task that only reads its configuration neither waits nor delays another.

A task does not carry its service's update order. But start-first is the only case in which the managers want two
tasks of a slot to run at once, so that fact permits the overlap. The two may have the same spec: if the old task fails
during the update, its replacement gets the new one.

A renamed service is a new one to the managers. So the first task of a slot on this node also waits for the stopping tasks
of other services that write to one of its mounts. Later tasks do not: two services that share a volume must not prolong
each other's updates.

The task of a stable slot also waits while gossip has its predecessor on any node. The managers give the slot's addresses
away without proof of that task's end if they cannot reach its node, or if SwarmKit has deleted the task early. */

const (
	// gossipPatience is how long the task of a stable slot waits in silence for gossip to catch up.
	gossipPatience = 2 * time.Second
	// gossipInterval is the time between two looks at the directory meanwhile.
	gossipInterval = 20 * time.Millisecond
)

// remnantInterval is the time between two looks at the processes of a remnant.
const remnantInterval = 100 * time.Millisecond

// checkSlot returns a [model.PredecessorError] if a service's task that the managers want to run would have to wait.
// A task whose start they still delay is left alone: it usually follows a predecessor that they wait for themselves.
func (t *Task) checkSlot(ctx context.Context) error {
	if !t.isWanted() {
		return nil
	}
	if err := t.awaitAddrs(ctx); err != nil || !t.needsSlot() {
		return err
	}
	return t.runner.findPredecessor(t)
}

// takeSlot makes a service's task the one that its successors wait for. It returns a [model.PredecessorError] if the
// task has to wait itself.
func (t *Task) takeSlot(ctx context.Context) error {
	if err := t.awaitAddrs(ctx); err != nil || !t.needsSlot() {
		return err
	}
	t.runner.slotMu.Lock()
	defer t.runner.slotMu.Unlock()
	if err := t.runner.findPredecessor(t); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.transitionLocked(eventAdmit)
	return nil
}

// awaitAddrs returns a [model.PredecessorError] if another endpoint keeps an address of a new task in a stable slot.
func (t *Task) awaitAddrs(ctx context.Context) error {
	t.mu.Lock()
	isNew := t.state.isNew()
	t.mu.Unlock()
	if !isNew || !label.StableSlots.Of(t.spec.ServiceLabels) {
		return nil
	}
	for end := time.Now().Add(gossipPatience); ; {
		learning, err := findAddrHolder(t.runner.cfg.Overlay.Store, t.spec)
		if err == nil && !learning || time.Now().After(end) {
			return err
		}
		if !backoff.Sleep(ctx, gossipInterval) {
			return ctx.Err()
		}
	}
}

// findAddrHolder returns a [model.PredecessorError] for another task that has one of a task's addresses. learning is
// true if the node has just joined one of the networks, and may not know all its endpoints.
func findAddrHolder(networks *directory.Store, spec *model.Task) (learning bool, err error) {
	for _, nw := range spec.Networks {
		snap := networks.Load(nw.Network.ID)
		if snap == nil || len(nw.Addrs) == 0 {
			continue
		}
		if ep := snap.Endpoints.At(nw.Addrs[0].Addr()); ep != nil && ep.Kind == directory.Task && ep.Name != spec.Name {
			return false, model.PredecessorError{Task: ep.Name, Uses: "the address " + ep.Addr.String()}
		}
		learning = learning || snap.Young()
	}
	return learning, nil
}

// needsSlot reports whether a service's task has writable mounts, and has yet to take its slot.
func (t *Task) needsSlot() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.state == statePreparing && len(writableMounts(t.spec)) > 0
}

// occupiesSlot reports whether a task has processes or is about to, and whether it has begun to stop.
func (t *Task) occupiesSlot() (occupies, stopping bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.state != statePreparing && t.state.live() && !t.proc.exited(), t.state.stopping()
}

// isWanted reports whether the managers want a service's task to run.
func (t *Task) isWanted() bool { return t.runner.swarm.WantsRunning(t.spec.ID) }

// findPredecessor returns a [model.PredecessorError] for a task that t has to wait for, or nil.
func (r *Runner) findPredecessor(t *Task) (err error) {
	if err := r.awaitSlotVolumes(t); err != nil {
		return err
	}
	all := r.all()
	isFirst := !slices.ContainsFunc(all, t.follows)
	for _, other := range all {
		if other == t || other.owner != ownerService {
			continue
		}
		occupies, stopping := other.occupiesSlot()
		leaves := stopping || !other.isWanted()
		conflict := slotConflict(other.spec, t.spec, isFirst && leaves)
		if !occupies || conflict == nil {
			continue
		}
		if other.spec.ServiceID == t.spec.ServiceID && !stopping && other.isWanted() && t.isWanted() {
			return nil // start-first: tasks of earlier updates that still stop do not delay it either
		}
		err = conflict
	}
	if err != nil {
		return err
	}
	return r.remnants.conflict(t.spec, isFirst) // last, because a task that ends meanwhile becomes a remnant
}

// follows reports whether another task has had t's slot on this node.
func (t *Task) follows(other *Task) bool {
	if other == t || other.owner != ownerService || other.spec.ServiceID != t.spec.ServiceID || other.spec.Slot != t.spec.Slot {
		return false
	}
	other.mu.Lock()
	defer other.mu.Unlock()
	return other.wasAdmitted || !other.proc.started.IsZero()
}

// slotConflict returns a [model.PredecessorError] if next takes the place of old, and both have writable mounts. A service
// that was created again under its name may number its slots differently, so there a common mount is enough. With
// anyName it is enough for a service of another name too.
func slotConflict(old, next *model.Task, anyName bool) error {
	sameName := old.ServiceName == next.ServiceName
	if !sameName && !anyName {
		return nil
	}
	mounts, wanted := writableMounts(old), writableMounts(next)
	common := slices.IndexFunc(mounts, func(m model.TaskMount) bool {
		return slices.ContainsFunc(wanted, func(w model.TaskMount) bool { return w.Source == m.Source })
	})
	sameSlot := sameName && old.Slot == next.Slot && len(mounts) > 0
	if recreated := old.ServiceID != next.ServiceID && common >= 0; !sameSlot && !recreated {
		return nil
	}
	return model.PredecessorError{Task: old.Name, Uses: mounts[max(common, 0)].Source}
}

// writableMounts returns the named volumes and bind mounts that a task can write to. Anonymous volumes and tmpfs have
// no source.
func writableMounts(spec *model.Task) []model.TaskMount {
	return slices.DeleteFunc(slices.Clone(spec.Mounts), func(m model.TaskMount) bool { return m.Source == "" || m.ReadOnly })
}

// remnants are the sandboxes that the node has given up while they had processes, as when it changed its address or
// its swarm. Their inits stop these processes by themselves, and report to nobody.
type remnants struct {
	mu     sync.Mutex
	byInit map[process]*model.Task // nil: the node has no record of the task
}

// add keeps a sandbox in the list until its processes have ended. spec is nil if the task is unknown.
func (r *remnants) add(init process, spec *model.Task) {
	if spec != nil && len(writableMounts(spec)) == 0 || !init.hasChildren() {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, listed := r.byInit[init]; listed {
		return
	}
	r.byInit[init] = spec
	go r.watch(init)
}

// addRecord adds the task of a record that the node does not take over.
func (r *remnants) addRecord(rec *record) {
	if rec.Task != nil && !rec.Task.Stored && rec.Init.isInit() {
		r.add(rec.Init, &rec.Task.Task)
	}
}

// addUnknown adds a sandbox without a record. The devices of another engine's container have no init.
func (r *remnants) addUnknown(init process) {
	if init.isInit() {
		r.add(init, nil)
	}
}

// watch waits for the init's children, and not for the init: that may stay for minutes with an exit status.
func (r *remnants) watch(init process) {
	for init.hasChildren() {
		time.Sleep(remnantInterval)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.byInit, init)
}

// conflict returns a [model.PredecessorError] for a remnant that next has to wait for, or nil.
func (r *remnants) conflict(next *model.Task, anyName bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, old := range r.byInit {
		if old == nil {
			return model.PredecessorError{}
		}
		if err := slotConflict(old, next, anyName); err != nil {
			return err
		}
	}
	return nil
}
