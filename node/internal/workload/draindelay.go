package workload

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// replicaInterval is the time between two checks whether a task's default delay still has a use.
const replicaInterval = 250 * time.Millisecond

// A drainDelay is a task's state of the label ovnd.drain-delay. It is part of the task's record.
type drainDelay struct {
	// Length is the last value that the managers have sent. Nil: that of the task's labels, which are those of its creation.
	Length *time.Duration `json:",omitempty"`
	// IsDefault is set if Length is not the label's value, but that of [model.DefaultDrainDelayOf].
	IsDefault bool `json:",omitempty"`
	// Began is when the task had left its service; zero: the delay has not begun.
	Began time.Time `json:",omitzero"`

	// isCached is set if a DNS answer with the task's address was valid when the task left its service. The record lacks
	// it, because no client can use the task while its node restarts.
	isCached bool
}

// setting returns the value of the service's label, or else its default.
func (d *drainDelay) setting(spec *model.Task) (length time.Duration, isDefault bool) {
	if d.Length != nil {
		return *d.Length, d.IsDefault
	}
	if length := model.DefaultDrainDelayOf(spec.ServiceLabels); length != nil {
		return *length, true
	}
	length = label.DrainDelay.Of(spec.ServiceLabels)
	return length, false
}

// length returns the length of the task's delay. The default also outlasts the DNS answers with the task's address.
// It is zero while the clients have no other task to turn to, because a wait would only make the outage longer.
func (d *drainDelay) length(n *taskNetwork) time.Duration {
	length, isDefault := d.setting(n.info.spec)
	switch {
	case isDefault && !n.hasReplica(false):
		return 0
	case isDefault && d.isCached:
		return max(length, directory.AnswerLife)
	}
	return length
}

// hasReplica reports whether another task of the service accepts connections on one of the task's networks.
func (n *taskNetwork) hasReplica(onOtherNode bool) bool {
	for in, snap := range n.snapshots {
		isReplica := func(ep *directory.Endpoint) bool {
			return ep.ID != in.EndpointID && (ep.SandboxID == "" || !onOtherNode)
		}
		if s := snap.Services.At(n.info.spec.ServiceID); s != nil && slices.ContainsFunc(s.Backends, isReplica) {
			return true
		}
	}
	return false
}

// isCached reports whether a DNS answer with one of the task's addresses is valid. It knows the answers of other
// nodes only after the task's drain.
func (n *taskNetwork) isCached() bool {
	for in, snap := range n.snapshots {
		if snap.Answers.IsCached(in.EndpointID) {
			return true
		}
	}
	return false
}

// snapshots yields the task's interfaces with the snapshots of their networks.
func (n *taskNetwork) snapshots(yield func(*networkInterface, *directory.Snapshot) bool) {
	for _, in := range n.interfaces.attached() {
		if snap := n.overlay.Store.Load(in.NetworkID); snap != nil && !yield(in, snap) {
			return
		}
	}
}

// recorded returns the delay for the record of a task in a state. While beginDelay waits for the other nodes it counts as
// begun, or the node's next run would take the task for one that stops without a delay.
func (d *drainDelay) recorded(s state) drainDelay {
	delay := *d
	if s.hasDelay() && delay.Began.IsZero() {
		delay.Began = time.Now()
	}
	return delay
}

// applyDrainDelay records a new setting of the delay. A nil length changes nothing.
func (t *Task) applyDrainDelay(length *time.Duration, isDefault bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	old, wasDefault := t.delay.setting(t.spec)
	if length != nil && (*length != old || isDefault != wasDefault) && t.state.live() {
		t.delay.Length, t.delay.IsDefault = length, isDefault
		t.warn("save its record", t.saveLocked())
	}
}

// remainingDelay returns the length of the task's delay, and how much of it a stop would wait now. A task that has no
// clients, or cannot serve them, has none left. mayGrow is set if the length depends on DNS answers that are not known yet.
func (t *Task) remainingDelay() (length, left time.Duration, mayGrow bool) {
	rules := t.currentMembership().Rules()
	if rules.IsRemoved(t.spec.ServiceID) {
		return 0, 0, false
	}
	t.applyDrainDelay(rules.DrainDelay(t.spec.ServiceID))
	t.mu.Lock()
	defer t.mu.Unlock()
	length = t.delay.length(&t.net)
	switch {
	case !t.state.wasReady() || t.proc.exited() || wakeup.Closed(t.health.unhealthy) || t.proc.sentSignal != 0:
		return length, 0, false
	case !t.delay.Began.IsZero():
		return length, min(max(length-time.Since(t.delay.Began), 0), length), false // the clock may have been set back
	case t.state == stateDraining: // its stop began without a delay
		return length, 0, false
	}
	_, isDefault := t.delay.setting(t.spec)
	return length, length, isDefault && t.state != stateDelaying && !t.pause.lasting.Load()
}

// DrainDelay implements cluster.TaskRunner.
func (s Services) DrainDelay(taskID string, nodeStops bool) (least, most time.Duration) {
	if t := s.find(taskID); t != nil {
		return t.delayBounds(nodeStops)
	}
	return 0, 0
}

func (t *Task) delayBounds(nodeStops bool) (least, most time.Duration) {
	_, left, mayGrow := t.remainingDelay()
	t.mu.Lock()
	defer t.mu.Unlock()
	switch _, isDefault := t.delay.setting(t.spec); {
	case isDefault && !t.net.hasReplica(nodeStops):
		return 0, 0
	case mayGrow:
		return left, max(left, directory.AnswerLife)
	}
	return left, left
}

// DelayStop takes a task that may have a drain delay out of its service, and returns when the delay is over. It calls
// report with the delay's length before it waits, and again if the length changes. A further call waits for the same moment.
func (s Services) DelayStop(ctx context.Context, taskID string, report func(time.Duration)) error {
	t := s.find(taskID)
	if t == nil {
		return nil
	}
	var reported time.Duration
	for {
		changed := t.currentMembership().Rules().NextChange()
		length, left, mayGrow := t.remainingDelay()
		if left == 0 && mayGrow {
			// The drain's acknowledgements tell of cached answers. They also follow the gossip about a replica that has just started.
			t.beginDelay(ctx, func() {})
			continue
		}
		if left == 0 {
			if length > 0 {
				t.withdraw() // a starting task must not get clients now
			}
			return nil
		}
		if length != reported {
			reported = length
			t.beginDelay(ctx, func() { report(length) })
			continue
		}
		select {
		case <-time.After(min(left, replicaInterval)):
		case <-changed:
		case <-t.health.unhealthy:
		case <-t.ended:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// beginDelay takes the task out of DNS and the load balancers, and calls report. The delay counts from the end of both,
// unless it has begun before.
func (t *Task) beginDelay(ctx context.Context, report func()) {
	t.leaveMu.Lock()
	defer t.leaveMu.Unlock()
	t.mu.Lock()
	t.transitionLocked(eventDelay)
	t.mu.Unlock()
	t.Unpause() // as for any graceful stop
	var both sync.WaitGroup
	both.Go(report)
	t.drain(ctx)
	both.Wait()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.transitionLocked(eventConfirm)
	t.delay.isCached = t.delay.isCached || t.net.isCached()
	if length := t.delay.length(&t.net); length > 0 && t.delay.Began.IsZero() {
		t.delay.Began = time.Now()
		t.log.Info("a task keeps serving for its drain delay", "task", t.Name(), "delay", length)
		t.warn("save its record", t.saveLocked())
	}
}
