package volumes

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/cluster/spec"
)

// Keys of the custom indices with which the leader marks tasks that are pinned or have local volumes. Docker's
// API does not show indices, and Docker ignores them.
const (
	// markPlaced lets a held task go on to the scheduler.
	markPlaced = "ovnd.placed"
	// markRanOn has "ID NAME" of a node on which an earlier task of the slot ran. There is an
	// entry for each node, the latest first.
	markRanOn = "ovnd.ran-on"
	// maxRanOn limits these entries.
	maxRanOn = 8
	// markBlocked is on a held task that only a user, or the return of a node, can let go on.
	markBlocked = "ovnd.blocked"
	// markLabelled is on a task that has ended, once its node has got the labels of its volumes.
	markLabelled = "ovnd.labelled"
	// markResumed is on a pinned task that has gone on after an outage.
	markResumed = "ovnd.resumed"
	// markSuperseded is on a pinned task that was updated, scaled away, moved or drained while its node was down, or
	// that a move has stopped. It ends even if the user takes that change back.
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
		len(marks(t, markPlaced)) == 0 && (isStable(t) || len(spec.TaskVolumes(t)) > 0)
}

// hasRun reports whether a task has started, and so may have written to its volumes.
func hasRun(t *swarmapi.Task) bool {
	switch state := t.Status.State; {
	case t.NodeID == "" || state < swarmapi.TaskStateStarting || state == swarmapi.TaskStateRejected:
		return false
	case state <= swarmapi.TaskStateRunning, state == swarmapi.TaskStateOrphaned: // SwarmKit erases an orphan's status
		return true
	}
	return t.Status.GetContainer() != nil
}

// ranLastOn returns the ID of the node on which a task's predecessor ran, or "".
func ranLastOn(t *swarmapi.Task) string {
	id, _ := lastNodeOf(t)
	return id
}

func lastNodeOf(t *swarmapi.Task) (id, name string) {
	if ranOn := marks(t, markRanOn); len(ranOn) > 0 {
		id, name, _ = strings.Cut(ranOn[0], " ")
	}
	return id, name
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
	nodeID, name := lastNodeOf(t)
	volumes := strings.Join(spec.TaskVolumes(t), ", ")
	what := fmt.Sprintf("new, empty volume %s, unless this node had one", volumes)
	if here > 0 {
		what = "older copy of volume " + volumes
	}
	return nodeID, fmt.Sprintf("%s: the task ran on node %s before, and its files stay there", what, name)
}

// ExplainMoved shows in `service ps` that a task has left its volumes behind, or finds no room on their node.
func ExplainMoved(tasks []*swarmapi.Task) {
	for _, t := range tasks {
		switch _, notice := movedFrom(t); {
		case t.Status.State == swarmapi.TaskStatePending && t.NodeID != "" && t.Status.Err != "" && len(spec.TaskVolumes(t)) > 0:
			volume := spec.TaskVolumes(t)[0]
			t.Status.Err = fmt.Sprintf("waiting for room on the node that has volume %s: %s. If the task's predecessor takes that room, use the update order stop-first. %s",
				volume, t.Status.Err, moveAdvice(volume))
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
	return errdefs.Conflict(fmt.Errorf(`node %s has volume %s, for which service %s waits: use "ovnd volume move" or "ovnd volume restore" first. --force %s`,
		spec.Hostname(n), volume, service, afterRemoval(resp.Nodes, n.ID, volume)))
}

// WaitsForUser reports whether a task waits for a node, a volume or room, and not for a move or for another task.
func WaitsForUser(t *swarmapi.Task) bool {
	return IsHeld(t) && len(marks(t, markBlocked)) > 0 || t.Status.State == swarmapi.TaskStatePending && t.Status.Err != ""
}
