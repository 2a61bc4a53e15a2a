package test

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/dockerapi"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/rollout"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// nodeClients lead to the nodes of the swarm. Only a task's own node knows its health.
type nodeClients []*client.Client

// connectNodes leaves out a node for which it cannot make a client: its tasks then have no state.
func (r *testRun) connectNodes() (nodes nodeClients) {
	for _, n := range r.nodes {
		paths, err := statedir.Resolve(n.StateDir)
		if err != nil {
			continue
		}
		if docker, err := dockerapi.Client(&cli.CLI{Host: paths.APIHost()}); err == nil {
			nodes = append(nodes, docker)
		}
	}
	return nodes
}

func (nodes nodeClients) close() {
	for _, docker := range nodes {
		_ = docker.Close() // it only closes idle connections
	}
}

// stateOf returns the state of a task's container, or nil.
func (nodes nodeClients) stateOf(ctx context.Context, t *swarm.Task) *container.State {
	for _, docker := range nodes {
		if state := rollout.StateOn(ctx, docker, t); state != nil {
			return state
		}
	}
	return nil
}

// A failedTask is the last task of a service that has failed, or is unhealthy.
type failedTask struct {
	swarm.Task
	state  *container.State // may be nil
	reason string
}

// failedTasks returns the failed tasks by the IDs of their services.
func (r *testRun) failedTasks(ctx context.Context, tasks []swarm.Task) map[string]failedTask {
	nodes := r.connectNodes()
	defer nodes.close()
	failed := make(map[string]failedTask)
	slices.SortFunc(tasks, func(a, b swarm.Task) int { return a.CreatedAt.Compare(b.CreatedAt) })
	for _, t := range tasks {
		state := nodes.stateOf(ctx, &t)
		if reason := failureOf(&t, state); reason != "" {
			failed[t.ServiceID] = failedTask{t, state, reason}
		}
	}
	return failed
}

// failureOf says how a task has failed, or returns "". state may be nil.
func failureOf(t *swarm.Task, state *container.State) string {
	switch {
	case t.Status.State == swarm.TaskStateFailed, t.Status.State == swarm.TaskStateRejected:
		return "failed: " + strings.TrimPrefix(t.Status.Err, "task: ")
	case state == nil, t.DesiredState == swarm.TaskStateShutdown, t.DesiredState == swarm.TaskStateRemove:
		return ""
	case state.Status == container.StateExited && state.ExitCode != 0: // the manager has not heard of it yet
		return fmt.Sprintf("failed: non-zero exit (%d)", state.ExitCode)
	case state.Running && state.Health != nil && state.Health.Status == container.Unhealthy:
		return "is unhealthy"
	}
	return ""
}

// warnFailed names the services that have failed although the command has not, with their last lines.
func (r *testRun) warnFailed(ctx context.Context) {
	services, err := r.serviceSources(ctx)
	if err != nil {
		r.c.Warn([]string{"cannot tell whether a service has failed: " + cli.WithoutDaemon(err)})
	}
	for _, s := range sortedByName(services) {
		if f := s.failed; f.reason != "" {
			lines := rollout.Explain(ctx, r.docker, &f.Task, f.state)
			fmt.Fprintf(r.c.Err, "WARNING: the command ended with 0, but service %s %s\n", s.name, f.reason)
			printLines(r.c.Err, lines)
		}
	}
}
