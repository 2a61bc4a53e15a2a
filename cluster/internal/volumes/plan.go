package volumes

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/api/naming"

	"github.com/ovnd/ovnd/cluster/internal/inspect"
	"github.com/ovnd/ovnd/cluster/spec"
)

// fence is a constraint that no node meets. A waiting task has it, because a new leader's
// allocator passes tasks without networks to the scheduler without asking.
const fence = "node.id==waiting-for-its-volume"

// automatic is the value of the labels of nodes that the plan has set, and not a user.
const automatic = "auto"

// maxNodeLabels is the number of labels from which a node gets none for services that are not pinned.
const maxNodeLabels = 1000

// A volumePlan has the decisions of one pass of the Placer. It changes its copies of the
// nodes and tasks, and lists those that it has changed.
type volumePlan struct {
	nodes    []*swarmapi.Node
	tasks    []*swarmapi.Task
	policies map[string]string // by service ID
	// isDeleted reports whether a node is known to lack a volume; may be nil.
	isDeleted func(nodeID, volume string) bool

	resumable map[slotKey]*swarmapi.Task // the tasks that may resume

	stable    map[string]*swarmapi.ReplicatedService // the services with stable slots, by ID
	addrs     map[string]Addrs                       // of their held tasks, by ID
	occupants map[slotKey]*swarmapi.Task             // see findOccupants

	creating map[string]*swarmapi.Task // by volume: the task whose node is going to have it

	changedNodes               []*swarmapi.Node
	changedTasks, deletedTasks []*swarmapi.Task
}

type slotKey struct {
	serviceID string
	slot      uint64
}

func slotOf(t *swarmapi.Task) slotKey { return slotKey{t.ServiceID, t.Slot} }

func isWanted(t *swarmapi.Task) bool {
	return t.DesiredState <= swarmapi.TaskStateCompleted && t.Status.State <= swarmapi.TaskStateRunning
}

func byCreation(a, b *swarmapi.Task) int { return a.Meta.CreatedAt.Compare(b.Meta.CreatedAt) }

func (p *volumePlan) decide() {
	slices.SortFunc(p.tasks, byCreation)
	p.labelNodes()
	p.updateCopies()
	p.occupants = p.findOccupants()
	p.creating = make(map[string]*swarmapi.Task)
	for _, t := range p.tasks {
		if isWanted(t) && !hasRun(t) && len(marks(t, markPlaced)) > 0 {
			p.noteCreating(t)
		}
	}
	previous := make(map[slotKey]*swarmapi.Task)
	for _, t := range p.tasks {
		changed := p.markRanOn(t, previous[slotOf(t)])
		switch {
		case p.isStranded(t):
			p.endStranded(t)
		case IsHeld(t) && t.Status.State == swarmapi.TaskStatePending:
			// The scheduler has it in its queue: see fence. The orchestrator creates another.
			p.deletedTasks = append(p.deletedTasks, t)
		case IsHeld(t) && p.isSurplus(t):
			// The next pass dismisses it. SwarmKit's updater would take a later removal for a failure, or wait forever.
		case IsHeld(t) && p.place(t), changed:
			p.changedTasks = append(p.changedTasks, t)
		}
		if hasRun(t) || len(marks(t, markRanOn)) > 0 {
			previous[slotOf(t)] = t
		}
	}
}

// labelNodes records where the slots of services ran last. Volumes of services that are not pinned are
// recorded for a later pin.
func (p *volumePlan) labelNodes() {
	last := make(map[slotKey]*swarmapi.Task)
	for _, t := range p.tasks {
		if p.policies[t.ServiceID] != spec.VolumesAny && hasRun(t) {
			last[slotOf(t)] = t
		}
	}
	labels := make(map[*swarmapi.Node][]string)
	for _, t := range last {
		if n := p.node(t.NodeID); n != nil {
			labels[n] = append(labels[n], slices.DeleteFunc(spec.TaskVolumes(t), func(volume string) bool { return !p.needsLabel(n, t, volume) })...)
		}
	}
	for n, volumes := range labels {
		for _, volume := range volumes {
			setLabel(&n.Spec.Annotations, spec.LabelVolumePrefix+volume, automatic)
			p.noteChanged(n)
		}
	}
}

func (p *volumePlan) noteChanged(n *swarmapi.Node) {
	if !slices.Contains(p.changedNodes, n) {
		p.changedNodes = append(p.changedNodes, n)
	}
}

// needsLabel reports whether the node on which a task has run gets the label of a volume. A user who has moved
// the volume and its label does not get the label back from a task that has ended.
func (p *volumePlan) needsLabel(n *swarmapi.Node, t *swarmapi.Task, volume string) bool {
	if p.policies[t.ServiceID] == spec.VolumesPin {
		return !p.isKnown(volume)
	}
	due := isWanted(t) || !p.isKnown(volume)
	return !hasVolume(n, volume) && len(n.Spec.Annotations.Labels) < maxNodeLabels && due
}

func (p *volumePlan) node(id string) *swarmapi.Node { return findNode(p.nodes, id) }

func findNode(nodes []*swarmapi.Node, id string) *swarmapi.Node {
	if i := slices.IndexFunc(nodes, func(n *swarmapi.Node) bool { return n.ID == id }); i >= 0 {
		return nodes[i]
	}
	return nil
}

// isKnown reports whether a node has a volume.
func (p *volumePlan) isKnown(volume string) bool {
	return slices.ContainsFunc(p.nodes, func(n *swarmapi.Node) bool { return hasVolume(n, volume) })
}

func (p *volumePlan) noteCreating(t *swarmapi.Task) {
	for _, volume := range slices.DeleteFunc(spec.TaskVolumes(t), p.isKnown) {
		p.creating[volume] = t
	}
}

// markRanOn gives a new task the nodes of its slot's earlier tasks, whose history SwarmKit
// prunes. It reports whether it has changed t. previous may be nil.
func (p *volumePlan) markRanOn(t, previous *swarmapi.Task) bool {
	if previous == nil || !isWanted(t) || len(marks(t, markRanOn)) > 0 || p.policies[t.ServiceID] == spec.VolumesAny {
		return false
	}
	before := spec.TaskVolumes(previous)
	if !slices.ContainsFunc(spec.TaskVolumes(t), func(volume string) bool { return slices.Contains(before, volume) }) {
		return false
	}
	nodes := marks(previous, markRanOn)
	if hasRun(previous) {
		nodes = slices.DeleteFunc(nodes, func(node string) bool { return strings.HasPrefix(node, previous.NodeID+" ") })
		nodes = slices.Insert(nodes, 0, p.ranOnValue(previous.NodeID))
	}
	setMarks(t, markRanOn, nodes[:min(len(nodes), maxRanOn)]...)
	return true
}

func (p *volumePlan) ranOnValue(nodeID string) string {
	name := nodeID
	if n := p.node(nodeID); n != nil {
		name = cmp.Or(spec.Hostname(n), name)
	}
	return nodeID + " " + name
}

// place releases a held task, or says why it waits. It reports whether it has changed t.
func (p *volumePlan) place(t *swarmapi.Task) bool {
	placement := cmp.Or(t.Spec.Placement.Copy(), &swarmapi.Placement{})
	placement.Constraints = slices.DeleteFunc(placement.Constraints, func(c string) bool { return c == fence })
	var home *swarmapi.Node
	var wait string
	if p.policies[t.ServiceID] == spec.VolumesPin {
		home, wait = p.choose(t, placement)
	}
	if previous := p.resumable[slotOf(t)]; previous != nil && wait == "" {
		wait = fmt.Sprintf("waiting for task %s to end, or to resume after an outage", naming.Task(previous))
	}
	if previous := p.occupants[slotOf(t)]; previous != nil && wait == "" {
		wait = awaitOccupant(previous)
	}
	if wait != "" {
		changed := t.Status.Err != wait
		placement.Constraints = append(placement.Constraints, fence)
		t.Spec.Placement, t.Status.Err = placement, wait
		return changed
	}
	if t.Spec.Placement != nil {
		t.Spec.Placement = placement
	}
	t.Status.Err = ""
	setMarks(t, markPlaced, "true")
	setSlotAddrs(t, p.addrs[t.ID])
	if home != nil {
		t.NodeID = home.ID
		if isUsersChoice(home, t) || inherits(home, t) { // the files have moved, so the task leaves none behind
			setMarks(t, markRanOn, p.ranOnValue(home.ID))
		}
	}
	p.noteCreating(t)
	return true
}

// isUsersChoice reports whether a user has labelled a node with one of a task's volumes.
func isUsersChoice(n *swarmapi.Node, t *swarmapi.Task) bool {
	return slices.ContainsFunc(spec.TaskVolumes(t), func(volume string) bool {
		value, ok := n.Spec.Annotations.Labels[spec.LabelVolumePrefix+volume]
		return ok && value != automatic && value != inherited
	})
}

// choose returns the node for a task, or why the task has to wait. Without either, no node has
// its volumes yet, and the scheduler chooses.
func (p *volumePlan) choose(t *swarmapi.Task, placement *swarmapi.Placement) (home *swarmapi.Node, wait string) {
	if wait := p.renamedCopy(t); wait != "" {
		return nil, wait
	}
	var known []string
	for _, volume := range spec.TaskVolumes(t) {
		if first := p.creating[volume]; first != nil {
			return nil, fmt.Sprintf("waiting for task %s, which creates volume %s", naming.Task(first), volume)
		}
		if p.isKnown(volume) {
			known = append(known, volume)
		}
	}
	if len(known) == 0 {
		return nil, ""
	}
	homes, volumes := p.homes(t, known), strings.Join(known, ", ")
	if len(homes) == 0 {
		return nil, fmt.Sprintf("no node has all of the volumes %s: see the labels %sNAME of the nodes", volumes, spec.LabelVolumePrefix)
	}
	if eligible := spec.Candidates(homes, placement); len(eligible) > wantedSlots(p.tasks, t.ServiceID) && !isUsersChoice(homes[0], t) {
		return nil, fmt.Sprintf(`nodes %s each have a volume %s: choose one with "ovnd node update --label-add %s%s NODE"`,
			hostnames(eligible), volumes, spec.LabelVolumePrefix, known[0])
	}
	for _, n := range homes {
		if obstacle(n, placement) == "" {
			return n, ""
		}
	}
	return nil, fmt.Sprintf("waiting for node %s, which has volume %s: %s%s",
		spec.Hostname(homes[0]), volumes, obstacle(homes[0], placement), p.remedies(homes[0], known))
}

func hostnames(nodes []*swarmapi.Node) string {
	names := make([]string, len(nodes))
	for i, n := range nodes {
		names[i] = spec.Hostname(n)
	}
	slices.Sort(names)
	return strings.Join(names, ", ")
}

// wantedSlots counts the slots of a service that are to have a task.
func wantedSlots(tasks []*swarmapi.Task, serviceID string) int {
	slots := make(map[uint64]bool)
	for _, t := range tasks {
		if t.ServiceID == serviceID && isWanted(t) {
			slots[t.Slot] = true
		}
	}
	return len(slots)
}

// homes returns the nodes that have all volumes; only those that a user has labelled, if there are any. If the
// slot's last node is among them, it is the only one.
func (p *volumePlan) homes(t *swarmapi.Task, volumes []string) (homes []*swarmapi.Node) {
	homes = slices.DeleteFunc(slices.Clone(p.nodes), func(n *swarmapi.Node) bool {
		return slices.ContainsFunc(volumes, func(volume string) bool { return !hasVolume(n, volume) })
	})
	if chosen := slices.DeleteFunc(slices.Clone(homes), func(n *swarmapi.Node) bool { return !isUsersChoice(n, t) }); len(chosen) > 0 {
		homes = chosen
	}
	for _, n := range homes {
		if ranLastOn(t, n) {
			return []*swarmapi.Node{n}
		}
	}
	// Several nodes have a volume of one name if its tasks were spread before they were pinned.
	slices.SortStableFunc(homes, func(a, b *swarmapi.Node) int { return cmp.Compare(p.siblingsOn(a, t), p.siblingsOn(b, t)) })
	return homes
}

// ranLastOn reports whether a task's predecessor ran on a node.
func ranLastOn(t *swarmapi.Task, n *swarmapi.Node) bool {
	ranOn := marks(t, markRanOn)
	return len(ranOn) > 0 && strings.HasPrefix(ranOn[0], n.ID+" ")
}

// siblingsOn counts the tasks of t's service on a node.
func (p *volumePlan) siblingsOn(n *swarmapi.Node, t *swarmapi.Task) (count int) {
	for _, other := range p.tasks {
		if other.ServiceID == t.ServiceID && other.NodeID == n.ID && isWanted(other) {
			count++
		}
	}
	return count
}

// obstacle returns why a node cannot take a task now, or "".
func obstacle(n *swarmapi.Node, placement *swarmapi.Placement) string {
	switch {
	case !inspect.IsPresumedUp(n):
		return "it is down"
	case n.Status.State != swarmapi.NodeStatus_READY:
		return "it has not reported to the new leader yet"
	case n.Spec.Availability != swarmapi.NodeAvailabilityActive:
		return "its availability is " + strings.ToLower(n.Spec.Availability.String())
	case len(spec.Candidates([]*swarmapi.Node{n}, placement)) == 0:
		return "it does not meet the service's constraints"
	}
	return ""
}
