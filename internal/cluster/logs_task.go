package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	gogotypes "github.com/gogo/protobuf/types"
	"github.com/moby/moby/v2/daemon/server/backend"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/backoff"
)

const (
	// maxLogRetryInterval limits the backoff of a request that follows. A node's new session ends the pause.
	maxLogRetryInterval = 2 * time.Second
	// firstLogRenewal and lastLogRenewal limit the times after which follow renews a silent subscription.
	firstLogRenewal, lastLogRenewal = time.Second, 16 * time.Second
)

var errLogReplay = errors.New("the node has restarted, and sends the log again")

// A taskState is what a reader has to know about its task.
type taskState struct {
	task        *swarmapi.Task
	ready       bool   // the node is
	nodeVersion uint64 // changes with each session, and for other reasons
}

// newTaskState returns the state of a task. Its node may be nil.
func newTaskState(t *swarmapi.Task, n *swarmapi.Node) taskState {
	if n == nil {
		return taskState{task: t}
	}
	return taskState{task: t, ready: n.Status.State == swarmapi.NodeStatus_READY, nodeVersion: n.Meta.Version.Index}
}

// ended reports whether the node has seen the task's end. The managers also end tasks of a node that is down.
func (s taskState) ended() bool {
	st := s.task.Status
	return st.State > swarmapi.TaskStateRunning && st.State != swarmapi.TaskStateOrphaned && st.Message != endedWithNode
}

// needsSubscription reports whether a subscription that was made in an earlier state may have stopped working.
func (s taskState) needsSubscription(was taskState) bool {
	// A node may prepare a task several times, and a subscription follows only the first attempt.
	hasStarted := s.task.Status.State == swarmapi.TaskStateRunning && was.task.Status.State < swarmapi.TaskStateRunning
	return s.ready && (s.nodeVersion != was.nodeVersion || hasStarted)
}

// A taskLog follows the log of one task for a request.
type taskLog struct {
	logSource
	where  swarmapi.LogContext
	cursor logCursor
	stop   context.CancelFunc // ends follow

	mu          sync.Mutex
	state       taskState
	resubscribe context.CancelFunc // ends the current attempt of follow; may be nil
}

func (r *logRequest) newTaskLog(task *swarmapi.Task) *taskLog {
	t := &taskLog{request: r, nodeID: task.NodeID, taskIDs: []string{task.ID}}
	t.where = swarmapi.LogContext{NodeID: task.NodeID, ServiceID: task.ServiceID, TaskID: task.ID}
	if r.opts.Since != nil {
		t.cursor.floor, _ = gogotypes.TimestampFromProto(r.opts.Since) // subscription has made it
	}
	return t
}

// seekTail turns the option Tail into a time, which means the same lines in each subscription.
func (t *taskLog) seekTail(ctx context.Context) {
	opts, floor := t.resume(), t.cursor.floor
	opts.Tail = t.request.opts.Tail - 1 // one more line
	began := time.Now()
	err := t.untilEnd(ctx, func(ctx context.Context) error {
		tail := logTail{wanted: -t.request.opts.Tail - 1}
		err := t.subscribe(ctx, opts, func(m *backend.LogMessage) error { tail.add(m.Timestamp); return nil })
		floor = tail.floor()
		return err
	})
	// The lines of an outage are no history. Only this manager's clock can tell them apart.
	if late := time.Since(began) > logDrainTimeout; err != nil || late && floor.After(t.request.began) {
		floor = t.request.began
	}
	if err != nil && ctx.Err() == nil && t.request.opts.Tail != -1 {
		t.notify(fmt.Sprintf("earlier lines are left out: %v", err))
	}
	if floor.After(t.cursor.floor) {
		t.cursor.floor = floor
	}
}

// follow sends the task's lines until ctx ends, or the last one is sent.
func (t *taskLog) follow(ctx context.Context, nodeVersion uint64) {
	// SwarmKit's agent reports no error for a subscription that it cannot serve, as just after its restart. So after
	// each new session, one that brings nothing is renewed a few times.
	var renewAfter time.Duration
	for pause := backoff.New(logRetryInterval, maxLogRetryInterval); ctx.Err() == nil; {
		attempt, state := t.beginAttempt(ctx)
		if state.nodeVersion != nodeVersion {
			nodeVersion, renewAfter = state.nodeVersion, firstLogRenewal
		}
		if state.ended() && t.untilEnd(attempt, t.readRest) == nil && !t.cursor.resumed {
			return
		}
		if err := t.followOnce(attempt, nodeVersion, renewAfter); attempt.Err() == nil {
			t.request.log.Debug("subscribing to a log again", "task", t.where.TaskID, "error", err)
		}
		if renewAfter *= 2; renewAfter > lastLogRenewal {
			renewAfter = 0
		}
		if !pause.Wait(attempt) {
			pause.Reset()
		}
	}
}

// beginAttempt returns the task's state, and a context that ends when that state is outdated.
func (t *taskLog) beginAttempt(ctx context.Context) (context.Context, taskState) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.resubscribe != nil {
		t.resubscribe()
	}
	ctx, t.resubscribe = context.WithCancel(ctx)
	return ctx, t.state
}

func (t *taskLog) setState(s taskState) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if s.needsSubscription(t.state) && t.resubscribe != nil {
		t.resubscribe()
	}
	t.state = s
}

func (t *taskLog) readRest(ctx context.Context) error {
	return t.subscribe(ctx, t.resume(), func(m *backend.LogMessage) error { t.deliver(m); return nil })
}

// followOnce sends the lines of one subscription. It ends if the first line takes longer than timeout, unless that is 0.
func (t *taskLog) followOnce(ctx context.Context, nodeVersion uint64, timeout time.Duration) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	silent := time.AfterFunc(cmp.Or(timeout, math.MaxInt64), cancel)
	defer silent.Stop()
	opts := t.resume()
	opts.Follow = true
	return t.subscribe(ctx, opts, func(m *backend.LogMessage) error {
		silent.Stop()
		// The node's clock was set back, or its lines are quicker than the news of its restart.
		if t.cursor.goesBack(m) && !t.nodeHasVersion(ctx, nodeVersion) {
			return errLogReplay
		}
		t.deliver(m)
		return nil
	})
}

// finish ends follow after the last lines of a task that was removed.
func (t *taskLog) finish(ctx context.Context) {
	t.mu.Lock()
	timeout := logDrainTimeout
	if t.state.ready && !t.state.ended() {
		timeout = removeTimeout // it may write while it stops
	}
	t.mu.Unlock()
	t.awaitSilence(ctx, func(silence time.Duration) bool { return silence >= timeout })
	t.stop()
}

// resume returns the options of a subscription that begins at the cursor.
func (t *taskLog) resume() swarmapi.LogSubscriptionOptions {
	opts := swarmapi.LogSubscriptionOptions{Streams: t.request.opts.Streams}
	if since := t.cursor.resume(); !since.IsZero() {
		opts.Since = &gogotypes.Timestamp{Seconds: since.Unix(), Nanos: int32(since.Nanosecond())}
	}
	return opts
}

// deliver sends a line, unless the client has it.
func (t *taskLog) deliver(m *backend.LogMessage) {
	isNew, afterGap := t.cursor.advance(m)
	if afterGap {
		t.notify("some output may be missing here: the log was rotated during an outage")
	}
	if isNew {
		t.request.send(m)
	}
}

// notify sends a line of ovnd's own as if the task had written it. The docker CLI accepts no other lines.
func (t *taskLog) notify(text string) {
	t.request.send(logMessage(&swarmapi.LogMessage{
		Context: t.where, Timestamp: gogotypes.TimestampNow(), Stream: swarmapi.LogStreamStderr, Data: []byte("ovnd: " + text + "\n"),
	}))
}

// nodeHasVersion asks the leader for the version of the task's node.
func (t *taskLog) nodeHasVersion(ctx context.Context, version uint64) bool {
	resp, err := onManager(ctx, t.request.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (*swarmapi.GetNodeResponse, error) {
		return ctl.GetNode(ctx, &swarmapi.GetNodeRequest{NodeID: t.where.NodeID})
	})
	return err == nil && resp.Node.Meta.Version.Index == version
}
