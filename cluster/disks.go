package cluster

import (
	"context"
	"fmt"
	"slices"
	"strings"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model"
)

/* Tasks and a node whose disk cannot be written

Such a worker lists no network drivers, so that the scheduler of any version passes it over for each task with a network.
Its running tasks stay. A manager keeps its drivers, because the addresses of its guests are tasks too.

Other tasks wait on the node. Its agent cannot report why, because it records each report on the disk first. So the
managers take the reason from the node's warnings. */

// diskWarning returns the warning about a node's disk among its engine labels, or "".
func diskWarning(labels map[string]string) string {
	for line := range strings.Lines(labels[LabelWarnings]) {
		if strings.HasPrefix(line, model.DiskWarning) {
			return strings.TrimSpace(line)
		}
	}
	return ""
}

// explainDisks adds the reason to tasks that wait because of a node's disk.
func explainDisks(ctx context.Context, ctl swarmapi.ControlClient, tasks []*swarmapi.Task) error {
	waiting := slices.DeleteFunc(slices.Clone(tasks), func(t *swarmapi.Task) bool {
		isOnNode := t.NodeID != "" && t.Status.State <= swarmapi.TaskStateAccepted && t.Status.Err == ""
		return t.DesiredState > swarmapi.TaskStateRunning || !isOnNode && !strings.Contains(t.Status.Err, "missing plugin")
	})
	if len(waiting) == 0 {
		return nil
	}
	nodes, err := ctl.ListNodes(ctx, &swarmapi.ListNodesRequest{Filters: &swarmapi.ListNodesRequest_Filters{Labels: map[string]string{LabelWarnings: ""}}})
	if err != nil {
		return err
	}
	for _, n := range nodes.Nodes {
		warning := diskWarning(n.Description.Engine.Labels) // the filter passes only nodes with an engine
		for _, t := range waiting {
			if warning != "" && (t.NodeID == n.ID || t.NodeID == "") {
				t.Status.Err = fmt.Sprintf("node %s: %s", n.Description.Hostname, warning)
			}
		}
	}
	return nil
}
