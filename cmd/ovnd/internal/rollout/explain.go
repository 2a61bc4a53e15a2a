package rollout

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/dockerapi"
)

const (
	// failureLines is the number of last lines of a task, and of its health check, in an error.
	failureLines = 10
	// failureTimeout limits each question about a task.
	failureTimeout = 5 * time.Second
)

// StateOn asks a node for the state of a task's container. It returns nil if the node does not know it.
func StateOn(ctx context.Context, node client.APIClient, t *swarm.Task) *container.State {
	if t.Status.ContainerStatus == nil || t.Status.ContainerStatus.ContainerID == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, failureTimeout)
	defer cancel()
	res, err := node.ContainerInspect(ctx, t.Status.ContainerStatus.ContainerID, client.ContainerInspectOptions{})
	if err != nil {
		return nil
	}
	return res.Container.State
}

// Report returns the lines of an error about a service: the verdict, such as "failed", its status, and the last lines of
// the task that explains the status.
func (s Source) Report(ctx context.Context, name, verdict string, status Status) []string {
	lines := []string{fmt.Sprintf("service %s %s: %s", name, verdict, status.Text)}
	if t := status.Task; t != nil {
		lines = append(lines, Explain(ctx, s.Manager, t, s.stateOf(ctx, t))...)
	}
	return lines
}

// Explain returns indented lines about a task: the end of its log, and the output of its last health check if that has
// failed. state may be nil.
func Explain(ctx context.Context, manager client.APIClient, t *swarm.Task, state *container.State) []string {
	return append(lastLines(ctx, manager, t), FailedCheck(state)...)
}

// FailedCheck returns indented lines about a container's last health check, if that has failed. state may be nil.
func FailedCheck(state *container.State) []string {
	if state == nil || state.Health == nil || len(state.Health.Log) == 0 {
		return nil
	}
	last := state.Health.Log[len(state.Health.Log)-1]
	if last.ExitCode == 0 {
		return nil
	}
	heading := fmt.Sprintf("  Its health check ended with status %d", last.ExitCode)
	if last.ExitCode < 0 {
		heading = "  Its health check did not run to its end"
	}
	if strings.TrimSpace(last.Output) == "" {
		return []string{heading + ", without output."}
	}
	lines, output := []string{heading + ":"}, strings.Split(strings.TrimSpace(last.Output), "\n")
	for _, line := range output[max(len(output)-failureLines, 0):] {
		lines = append(lines, "  | "+strings.TrimRight(line, "\r"))
	}
	return lines
}

// lastLines returns the end of a task's log, indented for an error.
func lastLines(ctx context.Context, api client.APIClient, t *swarm.Task) (lines []string) {
	if t.NodeID == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, failureTimeout)
	defer cancel()
	log, err := api.TaskLogs(ctx, t.ID, client.TaskLogsOptions{ShowStdout: true, ShowStderr: true, Tail: strconv.Itoa(failureLines)})
	if err == nil {
		err = dockerapi.EachLine(log, t.Spec.ContainerSpec, func(line string) error {
			lines = append(lines, "  | "+line)
			return nil
		})
	}
	if err != nil && t.Status.ContainerStatus != nil {
		lines = append(lines, "  Its log cannot be read: "+cli.WithoutDaemon(err))
	}
	return lines
}
