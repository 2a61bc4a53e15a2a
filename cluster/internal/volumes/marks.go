package volumes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/cluster/spec"
)

// Keys of the custom indices with which the leader marks tasks that are pinned or have local volumes. Docker's
// API does not show indices, and Docker ignores them.
const (
	// markPlaced lets a task of a service with spec.VolumesPin go on to the scheduler.
	markPlaced = "ovnd.placed"
	// markRanOn has "ID NAME" of a node on which an earlier task of the slot ran. There is an
	// entry for each node, the latest first.
	markRanOn = "ovnd.ran-on"
	// maxRanOn limits these entries.
	maxRanOn = 8
	// markResumed is on a pinned task that has gone on after an outage.
	markResumed = "ovnd.resumed"
	// markSuperseded is on a pinned task that was updated, scaled away, moved or drained while its node was down. It
	// ends even if the user takes that change back.
	markSuperseded = "ovnd.superseded"
	// markAddr has "NETWORK-ID ADDRESS" for each address of a task's stable slot.
	markAddr = "ovnd.slot-address"
	// markDisplaced is on a task whose stable slot has gone to a successor while the task's node was down.
	markDisplaced = "ovnd.displaced"
)

// actionTaskMoved is the event of a service whose task has started on another node than its
// volumes are on.
const actionTaskMoved events.Action = "task-moved"

// ErrHeld keeps a task in state NEW, where the scheduler does not see it.
var ErrHeld = errors.New("the task waits for the node that has its volumes")

func marks(t *swarmapi.Task, key string) (values []string) {
	for _, e := range t.Annotations.Indices {
		if e.Key == key {
			values = append(values, e.Val)
		}
	}
	return values
}

func setMarks(t *swarmapi.Task, key string, values ...string) {
	t.Annotations.Indices = slices.DeleteFunc(t.Annotations.Indices, func(e swarmapi.IndexEntry) bool { return e.Key == key })
	for _, v := range values {
		t.Annotations.Indices = append(t.Annotations.Indices, swarmapi.IndexEntry{Key: key, Val: v})
	}
}

// IsHeld reports whether a task must not be scheduled before the Placer has placed it.
func IsHeld(t *swarmapi.Task) bool {
	return t.NodeID == "" && t.Status.State <= swarmapi.TaskStatePending &&
		spec.VolumePolicy(&t.ServiceAnnotations, &t.Spec) == spec.VolumesPin &&
		len(marks(t, markPlaced)) == 0 && (isStable(t) || len(spec.TaskVolumes(t)) > 0)
}

// hasRun reports whether a task has started, and so may have written to its volumes.
func hasRun(t *swarmapi.Task) bool {
	switch state := t.Status.State; {
	case t.NodeID == "" || state < swarmapi.TaskStateStarting || state == swarmapi.TaskStateRejected:
		return false
	case state <= swarmapi.TaskStateRunning:
		return true
	}
	return t.Status.GetContainer() != nil
}

// movedFrom returns the ID of the node on which a task's predecessor ran, and a notice for the
// user. Both are empty unless the task has started on another node. The managers do not know
// the nodes' volumes, so the notice says only what they do know.
func movedFrom(t *swarmapi.Task) (nodeID, notice string) {
	if t == nil || !hasRun(t) {
		return "", ""
	}
	ranOn := marks(t, markRanOn)
	here := slices.IndexFunc(ranOn, func(node string) bool { return strings.HasPrefix(node, t.NodeID+" ") })
	if len(ranOn) == 0 || here == 0 {
		return "", ""
	}
	nodeID, name, _ := strings.Cut(ranOn[0], " ")
	volumes := strings.Join(spec.TaskVolumes(t), ", ")
	what := fmt.Sprintf("new, empty volume %s, unless this node had one", volumes)
	if here > 0 {
		what = "older copy of volume " + volumes
	}
	notice = fmt.Sprintf("%s: the task ran on node %s before, and its files stay there", what, name)
	if len(marks(t, markPlaced)) == 0 {
		notice += fmt.Sprintf(". The label %s=%s keeps tasks with their volumes", spec.LabelVolumes, spec.VolumesPin)
	}
	return nodeID, notice
}

// ExplainMoved shows in `service ps` that a task has left its volumes behind.
func ExplainMoved(tasks []*swarmapi.Task) {
	for _, t := range tasks {
		switch _, notice := movedFrom(t); {
		case notice == "":
		case t.Status.Err == "":
			t.Status.Err = notice
		default:
			t.Status.Err += "; " + notice
		}
	}
}

// WatchMoved selects the changes of tasks that MovedEvent needs.
func WatchMoved() *swarmapi.WatchRequest_WatchEntry {
	marked := &swarmapi.SelectBy_CustomPrefix{CustomPrefix: &swarmapi.SelectByCustom{Index: markRanOn}}
	return &swarmapi.WatchRequest_WatchEntry{Kind: "task", Action: swarmapi.WatchActionKindUpdate, Filters: []*swarmapi.SelectBy{{By: marked}}}
}

// MovedEvent returns the event for a change of a task, if that is its start on another node.
func MovedEvent(t, old *swarmapi.Task, now time.Time) (events.Message, bool) {
	from, notice := movedFrom(t)
	if told, _ := movedFrom(old); from == "" || told != "" {
		return events.Message{}, false
	}
	return events.Message{
		Scope: "swarm", Type: events.ServiceEventType, Action: actionTaskMoved, Time: now.Unix(), TimeNano: now.UnixNano(),
		Actor: events.Actor{ID: t.ServiceID, Attributes: map[string]string{
			"name": t.ServiceAnnotations.Name, "task": t.ID, "volumes": strings.Join(spec.TaskVolumes(t), ","),
			"node.old": from, "node.new": t.NodeID, "message": notice,
		}},
	}, true
}

// CheckNonePinned returns an error if tasks are pinned to volumes of a node. Without the
// node and its labels they would start on empty ones.
func CheckNonePinned(ctx context.Context, ctl swarmapi.ControlClient, n *swarmapi.Node) error {
	live := &swarmapi.ListTasksRequest_Filters{DesiredStates: []swarmapi.TaskState{swarmapi.TaskStateReady, swarmapi.TaskStateRunning}}
	resp, err := ctl.ListTasks(ctx, &swarmapi.ListTasksRequest{Filters: live})
	if err != nil {
		return err
	}
	for _, t := range resp.Tasks {
		if !IsHeld(t) {
			continue // it runs on another node, or SwarmKit refuses because this one is not down
		}
		for _, volume := range spec.TaskVolumes(t) {
			if hasVolume(n, volume) {
				return pinnedError(ctx, ctl, n, volume, t.ServiceAnnotations.Name)
			}
		}
	}
	return nil
}

func pinnedError(ctx context.Context, ctl swarmapi.ControlClient, n *swarmapi.Node, volume, service string) error {
	resp, err := ctl.ListNodes(ctx, &swarmapi.ListNodesRequest{})
	if err != nil {
		return err
	}
	effect := cmp.Or(afterRemoval(resp.Nodes, n.ID, volume), "starts the service on another node, with an empty volume")
	return errdefs.Conflict(fmt.Errorf("node %s has volume %s, for which service %s waits: --force %s", spec.Hostname(n), volume, service, effect))
}

func hasVolume(n *swarmapi.Node, volume string) bool {
	_, ok := n.Spec.Annotations.Labels[spec.LabelVolumePrefix+volume]
	return ok
}

// volumesOf returns the volumes that a node has by its labels.
func volumesOf(n *swarmapi.Node) (volumes []string) {
	for key := range n.Spec.Annotations.Labels {
		if volume, ok := strings.CutPrefix(key, spec.LabelVolumePrefix); ok {
			volumes = append(volumes, volume)
		}
	}
	return volumes
}
