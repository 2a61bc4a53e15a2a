package workload

import (
	"context"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/wait/wakeup"
)

// A drainDelay is a task's state of the label ovnd.drain-delay. It is part of the task's record.
type drainDelay struct {
	// Length is the last value that the managers have sent. Nil: that of the task's labels, which are those of its creation.
	Length *time.Duration `json:",omitempty"`
	// Began is when the task had left its service; zero: the delay has not begun.
	Began time.Time `json:",omitzero"`
}

// delayLocked returns the length of the task's delay.
func (t *Task) delayLocked() time.Duration {
	if t.delay.Length != nil {
		return *t.delay.Length
	}
	length, _ := model.DrainDelayOf(t.spec.ServiceLabels) // Docker or an earlier release may have accepted an invalid value
	return length
}

// recordedDelayLocked returns the delay for the task's record. While beginDelay waits for the other nodes it counts as
// begun, or the node's next run would take the task for one that stops without a delay.
func (t *Task) recordedDelayLocked() drainDelay {
	delay := t.delay
	if t.leaving && delay.Began.IsZero() {
		delay.Began = time.Now()
	}
	return delay
}

// applyDrainDelay records a new length of the delay. nil changes nothing.
func (t *Task) applyDrainDelay(length *time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if length != nil && *length != t.delayLocked() && t.state.live() {
		t.delay.Length = length
		t.warn("save its record", t.saveLocked())
	}
}

// remainingDelay returns the length of the task's delay, and how much of it a stop would wait now. A task that has no
// clients, or cannot serve them, has none left.
func (t *Task) remainingDelay() (length, left time.Duration) {
	rules := t.currentMembership().Rules()
	if rules.IsRemoved(t.spec.ServiceID) {
		return 0, 0
	}
	t.applyDrainDelay(rules.DrainDelay(t.spec.ServiceID))
	t.mu.Lock()
	defer t.mu.Unlock()
	length = t.delayLocked()
	switch {
	case !t.state.wasReady() || t.exitedLocked() || wakeup.Closed(t.unhealthy) || t.sentSignal != 0:
		return length, 0
	case !t.delay.Began.IsZero():
		return length, min(max(length-time.Since(t.delay.Began), 0), length) // the clock may have been set back
	case t.state == stateDraining && !t.leaving: // its stop began without a delay
		return length, 0
	}
	return length, length
}

// DrainDelay returns how long DelayStop would wait for a task now.
func (s Services) DrainDelay(taskID string) (left time.Duration) {
	if t := s.find(taskID); t != nil {
		_, left = t.remainingDelay()
	}
	return left
}

// DelayStop takes a task with a drain delay out of its service, and returns when the delay is over. It calls report
// with the delay's length before it waits, and again if the length changes. A further call waits for the same moment.
func (s Services) DelayStop(ctx context.Context, taskID string, report func(time.Duration)) error {
	t := s.find(taskID)
	if t == nil {
		return nil
	}
	var reported time.Duration
	for {
		changed := t.currentMembership().Rules().NextChange()
		length, left := t.remainingDelay()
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
		case <-time.After(left):
		case <-changed:
		case <-t.unhealthy:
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
	t.leaving = true
	t.mu.Unlock()
	t.Unpause() // as for any graceful stop
	var both sync.WaitGroup
	both.Go(report)
	t.drain(ctx)
	both.Wait()
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.delay.Began.IsZero() {
		t.delay.Began = time.Now()
		t.runner.log.Info("a task keeps serving for its drain delay", "task", t.Name(), "delay", t.delayLocked())
		t.warn("save its record", t.saveLocked())
	}
}
