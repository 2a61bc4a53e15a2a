package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/moby/moby/v2/daemon/server/backend"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"google.golang.org/grpc"
)

/* Logs and outages

A subscription of SwarmKit does not survive an outage. It ends with its leader. A node that gets a new session sends no
more lines for it, and a node that restarts sends all lines again.

So the manager on which a request follows subscribes to each task separately, and remembers the task's last line. When the
stream breaks or the task's node has a new session, it subscribes again from there. The store shows a new session,
because the leader writes the node before it accepts one. This needs nothing from the leader or the task's node, so it
works with Docker too. */

// incompleteLogs begins SwarmKit's error for a request that lacks some tasks. The reasons follow.
const incompleteLogs = "warning: incomplete log stream. some logs could not be retrieved for the following reasons: "

var errLogsDemoted = unavailable("this node is no longer a manager: follow the logs on a manager")

// A logRequest is one call of ServiceLogs.
type logRequest struct {
	*localNode
	logSelection
	opts  swarmapi.LogSubscriptionOptions
	began time.Time
	send  func(*backend.LogMessage) // returns when the client has taken the message, or has gone

	readers   sync.WaitGroup
	following map[string]*taskLog // by task ID; only the goroutine of follow uses it
}

// A logSelection has the services and tasks that a user has named.
type logSelection struct {
	services []*swarmapi.Service
	taskIDs  []string
	tasks    []*swarmapi.Task // all selected ones, as the leader had them at the start
}

// read sends the lines that the tasks have written so far. Its error names the logs that are missing.
func (r *logRequest) read(ctx context.Context) error {
	var (
		mu      sync.Mutex
		reasons = make(map[string]bool)
	)
	byNode := make(map[string][]string) // few subscriptions, because each waits for a lock while the leader passes on lines
	for _, task := range r.tasks {
		if task.Status.State >= swarmapi.TaskStateStarting || slices.Contains(r.taskIDs, task.ID) {
			byNode[task.NodeID] = append(byNode[task.NodeID], task.ID)
		}
	}
	for nodeID, taskIDs := range byNode {
		r.readers.Go(func() {
			source := logSource{request: r, nodeID: nodeID, taskIDs: taskIDs}
			if err := source.read(ctx); err != nil {
				mu.Lock()
				defer mu.Unlock()
				reasons[err.Error()] = true
			}
		})
	}
	if r.readers.Wait(); len(reasons) == 0 {
		return nil
	}
	return errors.New(incompleteLogs + strings.Join(slices.Sorted(maps.Keys(reasons)), ", "))
}

// follow sends the lines of present and future tasks. It returns when ctx ends, or no further line can come.
func (r *logRequest) follow(ctx context.Context) error {
	defer r.readers.Wait()
	ctx, end := context.WithCancelCause(ctx)
	r.following = make(map[string]*taskLog)
	changes := watch{kind: "task", moreKinds: []string{"node", "service"}, actions: onCreate | onUpdate | onRemove}
	r.whileManager(ctx, "logs", func(ctx context.Context, conn *grpc.ClientConn) error {
		return onChanges(ctx, conn, changes, func(ctl swarmapi.ControlClient) error { return r.update(ctx, ctl, end) })
	}, func() {
		if runner, _ := r.current(); runner == nil {
			end(errNoSwarm)
		} else if r.state.isWorker() {
			end(errLogsDemoted)
		}
	})
	return context.Cause(ctx)
}

// update starts, restarts and ends the readers, as this manager's store says. That store may lag behind, most of all
// after a restart, so the leader has to confirm each removal.
func (r *logRequest) update(ctx context.Context, ctl swarmapi.ControlClient, end func(error)) error {
	states, hasService := r.taskStates()
	mayWrite := hasService
	for id, state := range states {
		if r.following[id] == nil && state.task.NodeID != "" {
			r.following[id] = r.startFollowing(ctx, state)
		} else if t := r.following[id]; t != nil {
			t.setState(state)
		}
		mayWrite = mayWrite || state.ready || slices.Contains(r.taskIDs, id)
	}
	for id, t := range r.following {
		if _, exists := states[id]; !exists {
			if err := confirmRemoval(ctx, ctl, taskKind, id); err != nil {
				return err
			}
			delete(r.following, id)
			r.readers.Go(func() { t.finish(ctx) })
		}
	}
	if mayWrite {
		return nil
	}
	return r.endIfRemoved(ctx, ctl, end)
}

// taskStates returns the selected tasks in this manager's store, and whether that has a selected service.
func (r *logRequest) taskStates() (states map[string]taskState, hasService bool) {
	states = make(map[string]taskState)
	r.view(func(tx store.ReadTx) {
		nodes := make(map[string]*swarmapi.Node)
		add := func(t *swarmapi.Task) {
			if nodes[t.NodeID] == nil {
				nodes[t.NodeID] = store.GetNode(tx, t.NodeID)
			}
			states[t.ID] = newTaskState(t, nodes[t.NodeID])
		}
		for _, s := range r.services {
			hasService = hasService || store.GetService(tx, s.ID) != nil
			tasks, _ := store.FindTasks(tx, store.ByServiceID(s.ID)) // it fails only for other selectors
			for _, t := range tasks {
				add(t)
			}
		}
		for _, id := range r.taskIDs {
			if t := store.GetTask(tx, id); t != nil {
				add(t)
			}
		}
	})
	return states, hasService
}

// startFollowing starts the reader of a task. The option Tail is only for tasks that had a log at the start.
func (r *logRequest) startFollowing(ctx context.Context, state taskState) *taskLog {
	t := r.newTaskLog(state.task)
	t.state = state
	hadLog := slices.ContainsFunc(r.tasks, func(was *swarmapi.Task) bool {
		return was.ID == state.task.ID && was.Status.State >= swarmapi.TaskStateStarting
	})
	ctx, t.stop = context.WithCancel(ctx)
	r.readers.Go(func() {
		defer t.stop()
		if hadLog && r.opts.Tail != 0 {
			t.seekTail(ctx)
		}
		t.follow(ctx, state.nodeVersion)
	})
	return t
}

// endIfRemoved ends the request after its last lines, if everything that it has selected was removed.
func (r *logRequest) endIfRemoved(ctx context.Context, ctl swarmapi.ControlClient, end func(error)) error {
	var removals []error
	for _, s := range r.services {
		if err := confirmRemoval(ctx, ctl, serviceKind, s.ID); err != nil {
			return err
		}
		removals = append(removals, fmt.Errorf("service %s was removed", s.Spec.Annotations.Name))
	}
	for _, id := range r.taskIDs {
		if err := confirmRemoval(ctx, ctl, taskKind, id); err != nil {
			return err
		}
		removals = append(removals, fmt.Errorf("task %s was removed", id))
	}
	for _, t := range r.following { // their nodes are down
		r.readers.Go(func() { t.finish(ctx) })
	}
	r.readers.Wait()
	end(errors.Join(removals...))
	return ctx.Err()
}

// confirmRemoval returns an error unless the leader lacks an object too.
func confirmRemoval[T object](ctx context.Context, ctl swarmapi.ControlClient, k kind[T], id string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, err := k.find(ctx, ctl, id)
	switch {
	case err == nil:
		return errors.New("this manager's store lags behind the leader's")
	case isNotFound(err):
		return nil
	}
	return err
}
