package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"time"

	"github.com/moby/moby/v2/daemon/server/backend"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/internal/backoff"
)

const (
	// logRetryInterval is the time between two subscriptions, and between two checks of a silent one.
	logRetryInterval = 250 * time.Millisecond
	// logRetryTimeout is how long a request that does not follow tries a node that fails, but is not down. A node
	// is ready a moment before it listens for subscriptions.
	logRetryTimeout = time.Second
	// logSilenceTimeout is how long such a request waits for a node's next line. By default a dead node is down sooner.
	logSilenceTimeout = 20 * time.Second
	// logDrainTimeout is how long a request waits for a line that may be under way, when no new one can come.
	logDrainTimeout = time.Second
)

// A logSource subscribes to some tasks of one node for a request.
type logSource struct {
	request *logRequest
	nodeID  string
	taskIDs []string
	// activity grows before and after each message. While it is odd, the reader waits for the client.
	activity atomic.Uint64
}

// read sends the lines that the tasks have written so far.
func (s *logSource) read(ctx context.Context) error {
	if s.nodeID == "" {
		return fmt.Errorf("task %s has not been scheduled", strings.Join(s.taskIDs, ", "))
	}
	return s.untilEnd(ctx, func(ctx context.Context) error {
		return s.subscribe(ctx, s.request.opts, func(m *backend.LogMessage) error { s.request.send(m); return nil })
	})
}

// subscribe calls each for the messages of one subscription.
func (s *logSource) subscribe(ctx context.Context, opts swarmapi.LogSubscriptionOptions, each func(*backend.LogMessage) error) error {
	r, _ := s.request.current()
	conn := r.snapshot().conn
	if conn == nil {
		return errManagerNotReady
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	selector := &swarmapi.LogSelector{TaskIDs: s.taskIDs}
	stream, err := swarmapi.NewLogsClient(conn).SubscribeLogs(ctx, &swarmapi.SubscribeLogsRequest{Selector: selector, Options: &opts})
	for err == nil {
		var batch *swarmapi.SubscribeLogsMessage
		if batch, err = stream.Recv(); err != nil {
			break
		}
		s.activity.Add(1)
		for i := 0; i < len(batch.Messages) && err == nil; i++ {
			err = each(logMessage(&batch.Messages[i]))
		}
		s.activity.Add(1)
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return errors.New(strings.TrimPrefix(status.Convert(err).Message(), incompleteLogs))
}

// untilEnd runs a subscription that does not follow, unless the node seems to be gone. It repeats one that has failed
// before its first line.
func (s *logSource) untilEnd(ctx context.Context, subscribe func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		s.awaitSilence(ctx, func(silence time.Duration) bool {
			return silence >= logSilenceTimeout || silence >= logDrainTimeout && s.nodeIsDown()
		})
		cancel(fmt.Errorf("node %s is not available", s.nodeID)) // as SwarmKit says it
	}()
	for retries := logRetryTimeout / logRetryInterval; ; retries-- {
		before := s.activity.Load()
		err := subscribe(ctx)
		if err != nil && ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err == nil || retries == 0 || s.activity.Load() != before || s.nodeIsDown() || !backoff.Sleep(ctx, logRetryInterval) {
			return err
		}
	}
}

// awaitSilence returns when ctx ends, or the node has sent nothing for long enough. The time in which the client is
// slow or this process is paused does not count.
func (s *logSource) awaitSilence(ctx context.Context, enough func(silence time.Duration) bool) {
	var silence time.Duration
	for was := s.activity.Load(); !enough(silence) && backoff.Sleep(ctx, logRetryInterval); {
		silence += logRetryInterval
		if is := s.activity.Load(); is != was || is%2 == 1 {
			silence, was = 0, is
		}
	}
}

// nodeIsDown reports whether this manager's store has the node as down, or not at all.
func (s *logSource) nodeIsDown() (down bool) {
	s.request.view(func(tx store.ReadTx) {
		n := store.GetNode(tx, s.nodeID)
		down = n == nil || n.Status.State == swarmapi.NodeStatus_DOWN || n.Status.State == swarmapi.NodeStatus_DISCONNECTED
	})
	return down
}
