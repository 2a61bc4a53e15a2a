package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	gogotypes "github.com/gogo/protobuf/types"
	"github.com/moby/moby/v2/daemon/server/backend"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/internal/util/backoff"
)

const (
	// logRetryInterval is the time between two subscriptions, and between two checks of a silent one.
	logRetryInterval = 250 * time.Millisecond
	// maxLogRetryInterval limits the backoff of a request that follows. A node's new session ends the pause.
	maxLogRetryInterval = 2 * time.Second
	// logRetryTimeout is how long a request that does not follow tries a node that fails, but is not down. A node
	// is ready a moment before it listens for subscriptions.
	logRetryTimeout = time.Second
	// logSilenceTimeout is how long such a request waits for a node's next line. By default a dead node is down sooner.
	logSilenceTimeout = 20 * time.Second
	// logDrainTimeout is how long a request waits for a line that may be under way, when no new one can come.
	logDrainTimeout = time.Second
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

// A taskLog reads the log of one task for a request.
type taskLog struct {
	request *logRequest
	where   swarmapi.LogContext
	cursor  logCursor
	stop    context.CancelFunc // ends follow
	// activity grows before and after each message. While it is odd, the reader waits for the client.
	activity atomic.Uint64

	mu          sync.Mutex
	state       taskState
	resubscribe context.CancelFunc // ends the current attempt of follow; may be nil
}

func (r *logRequest) newTaskLog(task *swarmapi.Task) *taskLog {
	t := &taskLog{request: r, where: swarmapi.LogContext{NodeID: task.NodeID, ServiceID: task.ServiceID, TaskID: task.ID}}
	if r.opts.Since != nil {
		t.cursor.floor, _ = gogotypes.TimestampFromProto(r.opts.Since) // subscription has made it
	}
	return t
}

// read sends the lines that the task has written so far.
func (t *taskLog) read(ctx context.Context) error {
	if t.where.NodeID == "" {
		return fmt.Errorf("task %s has not been scheduled", t.where.TaskID)
	}
	return t.untilEnd(ctx, func(ctx context.Context) error {
		opts := t.resume()
		if t.cursor.last.IsZero() {
			opts.Tail = t.request.opts.Tail
		}
		return t.subscribe(ctx, opts, func(m *backend.LogMessage) error {
			if opts.Tail != 0 && t.cursor.last.IsZero() {
				t.cursor.floor = m.Timestamp
			}
			t.deliver(m)
			return nil
		})
	})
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
	// After a restart, a node of 0.11 ignores the subscriptions that come before it has restored its tasks. So after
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

// untilEnd repeats a subscription that does not follow until it succeeds, or the task's node seems to be gone.
func (t *taskLog) untilEnd(ctx context.Context, subscribe func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		t.awaitSilence(ctx, func(silence time.Duration) bool {
			return silence >= logSilenceTimeout || silence >= logDrainTimeout && t.nodeIsDown()
		})
		cancel(fmt.Errorf("node %s is not available", t.where.NodeID)) // as SwarmKit says it
	}()
	for retries := logRetryTimeout / logRetryInterval; ; retries-- {
		err := subscribe(ctx)
		if err != nil && ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err == nil || retries == 0 || t.nodeIsDown() || !backoff.Sleep(ctx, logRetryInterval) {
			return err
		}
	}
}

// awaitSilence returns when ctx ends, or the node has sent nothing for long enough. The time in which the client is
// slow or this process is paused does not count.
func (t *taskLog) awaitSilence(ctx context.Context, enough func(silence time.Duration) bool) {
	var silence time.Duration
	for was := t.activity.Load(); !enough(silence) && backoff.Sleep(ctx, logRetryInterval); {
		silence += logRetryInterval
		if is := t.activity.Load(); is != was || is%2 == 1 {
			silence, was = 0, is
		}
	}
}

// resume returns the options of a subscription that begins at the cursor.
func (t *taskLog) resume() swarmapi.LogSubscriptionOptions {
	opts := swarmapi.LogSubscriptionOptions{Streams: t.request.opts.Streams}
	if since := t.cursor.resume(); !since.IsZero() {
		opts.Since = &gogotypes.Timestamp{Seconds: since.Unix(), Nanos: int32(since.Nanosecond())}
	}
	return opts
}

// subscribe calls each for the messages of one subscription.
func (t *taskLog) subscribe(ctx context.Context, opts swarmapi.LogSubscriptionOptions, each func(*backend.LogMessage) error) error {
	r, _ := t.request.current()
	conn := r.snapshot().conn
	if conn == nil {
		return errManagerNotReady
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	selector := &swarmapi.LogSelector{TaskIDs: []string{t.where.TaskID}}
	stream, err := swarmapi.NewLogsClient(conn).SubscribeLogs(ctx, &swarmapi.SubscribeLogsRequest{Selector: selector, Options: &opts})
	for err == nil {
		var batch *swarmapi.SubscribeLogsMessage
		if batch, err = stream.Recv(); err != nil {
			break
		}
		t.activity.Add(1)
		for i := 0; i < len(batch.Messages) && err == nil; i++ {
			err = each(logMessage(&batch.Messages[i]))
		}
		t.activity.Add(1)
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return errors.New(strings.TrimPrefix(status.Convert(err).Message(), incompleteLogs))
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

// nodeIsDown reports whether this manager's store has the task's node as down, or not at all.
func (t *taskLog) nodeIsDown() (down bool) {
	t.request.view(func(tx store.ReadTx) {
		n := store.GetNode(tx, t.where.NodeID)
		down = n == nil || n.Status.State == swarmapi.NodeStatus_DOWN || n.Status.State == swarmapi.NodeStatus_DISCONNECTED
	})
	return down
}

// nodeHasVersion asks the leader for the version of the task's node.
func (t *taskLog) nodeHasVersion(ctx context.Context, version uint64) bool {
	resp, err := onManager(ctx, t.request.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (*swarmapi.GetNodeResponse, error) {
		return ctl.GetNode(ctx, &swarmapi.GetNodeRequest{NodeID: t.where.NodeID})
	})
	return err == nil && resp.Node.Meta.Version.Index == version
}
