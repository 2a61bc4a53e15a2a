package volumes

import (
	"fmt"
	"slices"
	"strings"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/scheduler"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/label"
)

// obstacle returns why a node cannot take a task now, or "".
func obstacle(n *swarmapi.Node, t *swarmapi.Task) string {
	if why := unavailability(n); why != "" {
		return why
	}
	return misfit(n, t)
}

// unavailability returns why a node takes no task at all now, or "".
func unavailability(n *swarmapi.Node) string {
	switch {
	case !inspect.IsPresumedUp(n):
		return "it is down"
	case n.Status.State != swarmapi.NodeStatus_READY:
		return "it has not reported to the new leader yet"
	case n.Spec.Availability != swarmapi.NodeAvailabilityActive:
		return "its availability is " + strings.ToLower(n.Spec.Availability.String())
	}
	return ""
}

// misfit returns why the service rules a node out, or "".
func misfit(n *swarmapi.Node, t *swarmapi.Task) string {
	if len(spec.Candidates([]*swarmapi.Node{n}, placementOf(t))) == 0 {
		return "it does not meet the service's constraints"
	}
	if platforms := new(scheduler.PlatformFilter); platforms.SetTask(t) && !platforms.Check(&scheduler.NodeInfo{Node: n}) {
		return "the service's image is for another platform"
	}
	return ""
}

// compareEphemeral sorts lasting nodes first.
func compareEphemeral(a, b *swarmapi.Node) int {
	return strings.Compare(inspect.EngineLabel(a, inspect.LabelEphemeral), inspect.EngineLabel(b, inspect.LabelEphemeral))
}

func hostnames(nodes []*swarmapi.Node) string {
	names := make([]string, len(nodes))
	for i, n := range nodes {
		names[i] = spec.Hostname(n)
	}
	slices.Sort(names)
	return strings.Join(names, ", ")
}

// moveAdvice says how a task gets away from a node that runs.
func moveAdvice(volume string) string {
	return fmt.Sprintf(`To run the task on another node, use "ovnd volume move %s NODE". If the volume is a cache, give the service the label %s=%s`,
		volume, label.Volumes.Key, label.VolumesAny)
}

// remedies returns sentences on how a task can go on without the node that has its volumes.
func (p *volumePlan) remedies(home *swarmapi.Node, t *swarmapi.Task, volumes []string) (text string) {
	if inspect.IsPresumedUp(home) {
		if home.Status.State != swarmapi.NodeStatus_READY && misfit(home, t) == "" { // it takes some seconds
			return ""
		}
		return ". " + moveAdvice(volumes[0])
	}
	for _, n := range p.nodes { // a node that has left and joined again has a new ID
		if n.Status.State == swarmapi.NodeStatus_READY && spec.Hostname(n) == spec.Hostname(home) {
			const flag = " --label-add " + spec.LabelVolumePrefix
			text = fmt.Sprintf(`. If the new node of that name has the files, run "ovnd node update%s %s"`, flag+strings.Join(volumes, flag), n.ID)
		}
	}
	return text + fmt.Sprintf(`. If the node is lost, "ovnd volume restore FILE %s" takes the volume from a backup, and "ovnd node rm --force %s" %s`,
		volumes[0], UniqueName(p.nodes, home), afterRemoval(p.nodes, home.ID, volumes[0]))
}

// CheckUpdate refuses new constraints that would stop a task and leave its successor waiting, because they exclude the
// node that has its volumes.
func CheckUpdate(tx store.ReadTx, serviceID string, next *swarmapi.ServiceSpec) error {
	nodes, _ := store.FindNodes(tx, store.All)                                                                // it fails only for other selectors
	tasks, _ := store.FindTasks(tx, store.ByServiceID(serviceID))                                             // likewise
	if next.GetReplicated() == nil || next.GetReplicated().Replicas < uint64(wantedSlots(tasks, serviceID)) { // the excluded slots may go
		return nil
	}
	for _, t := range tasks {
		n := findNode(nodes, t.NodeID)
		if n == nil || !isWanted(t) || !hasRun(t) || len(unmetConstraints(n, next)) == 0 {
			continue
		}
		successor := *t
		successor.Spec = next.Task
		volumes := spec.PinnedVolumes(&successor, spec.VolumePolicy(&next.Annotations, &next.Task))
		volumes = slices.DeleteFunc(volumes, func(volume string) bool { return !hasVolume(n, volume) })
		if len(volumes) > 0 && !slices.ContainsFunc(nodes, func(o *swarmapi.Node) bool { return o != n && isUsersChoice(o, volumes) }) {
			return conflict("the constraint %s excludes node %s, where %s has volume %s, so the task would stop and wait. Remove the service's constraints first, and add the new ones after a move. %s",
				unmetConstraints(n, next)[0], spec.Hostname(n), SlotName(t), volumes[0], moveAdvice(volumes[0]))
		}
	}
	return nil
}
