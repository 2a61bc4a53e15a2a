package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	gogotypes "github.com/gogo/protobuf/types"
	"github.com/moby/moby/v2/daemon/server/backend"
	"github.com/moby/swarmkit/v2/agent/exec"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"golang.org/x/time/rate"

	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
)

// logRate limits the output that one task sends to a manager, which buffers it for slow
// clients: 10 MB/s, as in dockerd.
const logRate = 10 << 20

// logQueueSize is the number of lines that may wait for a client. With one, each line would cost two switches of goroutines.
const logQueueSize = 256

// Logs implements exec.ControllerLogs: it sends the task's output to a manager. It
// returns nil if the reader cancels, or its stream has ended.
func (tc *taskController) Logs(ctx context.Context, pub exec.LogPublisher, o swarmapi.LogSubscriptionOptions) error {
	opts, err := logOptions(o)
	if err != nil {
		return err
	}
	if o.Follow {
		select {
		case <-tc.known:
		case <-ctx.Done():
			return nil
		case <-tc.ctx.Done():
			return nil
		}
	}
	if err := tc.publish(ctx, pub, opts); err != nil && ctx.Err() == nil && !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}

func (tc *taskController) publish(ctx context.Context, pub exec.LogPublisher, opts model.LogOptions) error {
	where := swarmapi.LogContext{NodeID: tc.task.NodeID, ServiceID: tc.task.ServiceID, TaskID: tc.task.ID}
	limiter := rate.NewLimiter(logRate, logRate)
	return tc.runner.TaskLogs(ctx, tc.task.ID, opts, func(m model.LogLine) error {
		if err := limiter.WaitN(ctx, min(len(m.Data), logRate)); err != nil {
			return err
		}
		at, err := gogotypes.TimestampProto(m.Time)
		if err != nil {
			return err
		}
		stream := swarmapi.LogStreamStdout
		if m.Stderr {
			stream = swarmapi.LogStreamStderr
		}
		return pub.Publish(ctx, swarmapi.LogMessage{Context: where, Timestamp: at, Stream: stream, Data: m.Data})
	})
}

func logOptions(o swarmapi.LogSubscriptionOptions) (model.LogOptions, error) {
	opts := model.LogOptions{
		Follow: o.Follow,
		Stdout: len(o.Streams) == 0 || slices.Contains(o.Streams, swarmapi.LogStreamStdout),
		Stderr: len(o.Streams) == 0 || slices.Contains(o.Streams, swarmapi.LogStreamStderr),
		Tail:   -1,
	}
	if o.Since != nil {
		since, err := gogotypes.TimestampFromProto(o.Since)
		if err != nil {
			return opts, err
		}
		opts.Since = since
	}
	switch {
	case o.Tail < 0: // -1 means no line, -2 one line
		opts.Tail = int(-o.Tail - 1)
	case o.Tail > 0:
		return opts, errors.New("tail relative to start of logs not supported")
	}
	return opts, nil
}

// ServiceLogs returns a channel of the output of services or tasks. It is closed at the
// end of the logs or when ctx ends. An error arrives as the last message. With Follow it goes on
// after outages, until the selection is removed or this node is no manager.
func (a *serviceAPI) ServiceLogs(ctx context.Context, sel *backend.LogSelector, o *backend.ContainerLogsOptions) (<-chan *backend.LogMessage, error) {
	opts, err := subscription(o)
	if err != nil {
		return nil, err
	}
	began := time.Now()
	selection, err := onManager(ctx, a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (logSelection, error) {
		return selectLogs(ctx, ctl, sel)
	})
	if err != nil {
		return nil, fmt.Errorf("error making log selector: %w", err)
	}
	out := make(chan *backend.LogMessage, logQueueSize)
	r := &logRequest{localNode: a.localNode, logSelection: selection, opts: *opts, began: began, send: func(m *backend.LogMessage) {
		select {
		case out <- m:
		case <-ctx.Done():
		}
	}}
	run := r.read
	if opts.Follow {
		run = r.follow
	}
	go func() {
		defer close(out)
		if err := run(ctx); err != nil && ctx.Err() == nil {
			r.send(&backend.LogMessage{Err: err})
		}
	}()
	return out, nil
}

// subscription translates the options of a log request for SwarmKit.
func subscription(o *backend.ContainerLogsOptions) (*swarmapi.LogSubscriptionOptions, error) {
	opts := &swarmapi.LogSubscriptionOptions{Follow: o.Follow}
	if o.Tail != "" && o.Tail != "all" {
		n, err := strconv.Atoi(o.Tail)
		if err != nil {
			return nil, invalid(`tail value must be a positive integer or "all"`)
		}
		if n < 0 {
			return nil, invalid("negative tail values not supported")
		}
		opts.Tail = -int64(n) - 1
	}
	if o.ShowStdout {
		opts.Streams = append(opts.Streams, swarmapi.LogStreamStdout)
	}
	if o.ShowStderr {
		opts.Streams = append(opts.Streams, swarmapi.LogStreamStderr)
	}
	if !o.Since.IsZero() {
		since, err := gogotypes.TimestampProto(o.Since)
		if err != nil {
			return nil, fmt.Errorf("could not parse timestamp to proto: %w", err)
		}
		opts.Since = since
	}
	return opts, nil
}

// selectLogs finds the services and tasks that a user named.
func selectLogs(ctx context.Context, ctl swarmapi.ControlClient, sel *backend.LogSelector) (out logSelection, err error) {
	if len(sel.Services)+len(sel.Tasks) == 0 {
		return out, invalid("log selector must not be empty")
	}
	for _, input := range sel.Services {
		s, err := serviceKind.find(ctx, ctl, input)
		if err != nil {
			return out, err
		}
		if s.Spec.Task.GetContainer() == nil {
			return out, errors.New("logs only supported on container tasks")
		}
		resp, err := ctl.ListTasks(ctx, &swarmapi.ListTasksRequest{Filters: &swarmapi.ListTasksRequest_Filters{ServiceIDs: []string{s.ID}}})
		if err != nil {
			return out, err
		}
		out.services, out.tasks = append(out.services, s), append(out.tasks, resp.Tasks...)
	}
	for _, input := range sel.Tasks {
		t, err := taskKind.find(ctx, ctl, input)
		if err != nil {
			return out, err
		}
		if t.Spec.GetContainer() == nil {
			return out, errors.New("logs only supported on container tasks")
		}
		out.taskIDs, out.tasks = append(out.taskIDs, t.ID), append(out.tasks, t)
	}
	slices.SortFunc(out.tasks, func(a, b *swarmapi.Task) int { return cmp.Compare(a.ID, b.ID) })
	out.tasks = slices.CompactFunc(out.tasks, func(a, b *swarmapi.Task) bool { return a.ID == b.ID })
	return out, nil
}

// logMessage translates one message. Its attributes identify the task; the docker CLI
// builds each line's prefix from them.
func logMessage(msg *swarmapi.LogMessage) *backend.LogMessage {
	m := &backend.LogMessage{Line: msg.Data}
	m.Timestamp, m.Err = gogotypes.TimestampFromProto(msg.Timestamp)
	where := []backend.LogAttr{
		{Key: spec.SwarmLabelPrefix + "node.id", Value: msg.Context.NodeID},
		{Key: spec.SwarmLabelPrefix + "service.id", Value: msg.Context.ServiceID},
		{Key: spec.SwarmLabelPrefix + "task.id", Value: msg.Context.TaskID},
	}
	for _, a := range msg.Attrs {
		// Otherwise a task could pretend to be another one.
		if !slices.ContainsFunc(where, func(w backend.LogAttr) bool { return w.Key == a.Key }) {
			m.Attrs = append(m.Attrs, backend.LogAttr{Key: a.Key, Value: a.Value})
		}
	}
	m.Attrs = append(m.Attrs, where...)
	switch msg.Stream {
	case swarmapi.LogStreamStdout:
		m.Source = "stdout"
	case swarmapi.LogStreamStderr:
		m.Source = "stderr"
	case swarmapi.LogStreamUnknown:
	}
	return m
}
