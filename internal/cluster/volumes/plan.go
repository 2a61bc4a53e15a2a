package volumes

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/api/naming"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
)

// Constraints that the leader adds to tasks.
const (
	// fence is met by no node. A waiting task has it, because a new leader's
	// allocator passes tasks without networks to the scheduler without asking.
	fence = "node.id==waiting-for-its-volume"
	// lastingOnly keeps a new volume off the nodes that delete theirs, until the scheduler has found no other node.
	lastingOnly = "engine.labels." + inspect.LabelEphemeral + "!=true"
)

// A volumePlan has the decisions of one pass of the Placer. It changes its copies of the
// nodes and tasks, and lists those that it has changed.
type volumePlan struct {
	nodes    []*swarmapi.Node
	tasks    []*swarmapi.Task
	policies map[string]string // by service ID
	moves    []*Move
	demands  map[string]*demand // of the tasks on each node; nil unless a held task has a demand
	// surveys has what the nodes have said about the volumes of held tasks, by task ID. If it is nil, only labels count.
	surveys map[string]*survey

	resumable map[slotKey]*swarmapi.Task // the tasks that may resume

	stable    map[string]*swarmapi.ReplicatedService // the services with stable slots, by ID
	addrs     map[string]Addrs                       // of their held tasks, by ID
	occupants map[slotKey]*swarmapi.Task             // see findOccupants

	// The following index the wanted tasks.
	users    map[model.VolumeAt][]*swarmapi.Task // those that have a copy, or are going to
	slotsOn  map[serviceOn]map[uint64]bool
	namedBy  map[serviceVolume]map[uint64]bool // the slots that mount a volume
	creating map[string]*swarmapi.Task         // by volume: a task for which the scheduler is choosing a node

	mountsOf map[*swarmapi.Task]taskMounts // a cache, because templates are slow

	changedNodes               []*swarmapi.Node
	changedTasks, deletedTasks []*swarmapi.Task
	isChanged                  map[*swarmapi.Task]bool
	newMoves                   []*Move
	unsurveyed                 []*swarmapi.Task // they stay held until the nodes have been asked
}

type (
	slotKey struct {
		serviceID string
		slot      uint64
	}
	serviceOn     struct{ serviceID, nodeID string }
	serviceVolume struct{ serviceID, volume string }
	taskMounts    struct{ all, pinned []string }
)

func slotOf(t *swarmapi.Task) slotKey { return slotKey{t.ServiceID, t.Slot} }

func isWanted(t *swarmapi.Task) bool {
	return t.DesiredState <= swarmapi.TaskStateCompleted && t.Status.State <= swarmapi.TaskStateRunning
}

func byCreation(a, b *swarmapi.Task) int { return a.Meta.CreatedAt.Compare(b.Meta.CreatedAt) }

// readVolumePlan returns a plan for the services that have local volumes, stable slots, or tasks that are held.
func readVolumePlan(tx store.ReadTx) (*volumePlan, error) {
	services, err := store.FindServices(tx, store.All)
	fresh, freshErr := store.FindTasks(tx, store.ByTaskState(swarmapi.TaskStateNew))
	nodes, nodesErr := store.FindNodes(tx, store.All)
	if err := errors.Join(err, freshErr, nodesErr); err != nil {
		return nil, err
	}
	fresh = slices.DeleteFunc(fresh, func(t *swarmapi.Task) bool { return !IsHeld(t) })
	plan := &volumePlan{
		nodes: nodes, moves: ReadMoves(tx), policies: make(map[string]string),
		stable: make(map[string]*swarmapi.ReplicatedService), resumable: make(map[slotKey]*swarmapi.Task),
	}
	if slices.ContainsFunc(fresh, hasDemand) {
		plan.readDemands(tx)
	}
	for _, s := range services {
		holds := slices.ContainsFunc(fresh, func(t *swarmapi.Task) bool { return t.ServiceID == s.ID })
		if label.StableSlots.Of(s.Spec.Annotations.Labels) {
			plan.stable[s.ID] = s.Spec.GetReplicated()
		}
		if !holds && plan.stable[s.ID] == nil && (spec.IsGlobal(&s.Spec) || len(spec.LocalVolumes(&s.Spec.Task)) == 0) {
			continue
		}
		tasks, err := store.FindTasks(tx, store.ByServiceID(s.ID))
		if err != nil {
			return nil, err
		}
		plan.policies[s.ID] = spec.VolumePolicy(&s.Spec.Annotations, &s.Spec.Task)
		plan.tasks = append(plan.tasks, tasks...)
	}
	for _, t := range plan.tasks {
		if MayResume(tx, t) {
			plan.resumable[slotOf(t)] = t
		}
	}
	return plan, nil
}

func (p *volumePlan) decide() {
	p.takeStock()
	p.occupants = p.findOccupants()
	for _, t := range p.tasks {
		switch {
		case p.isStranded(t):
			p.endStranded(t)
		case IsHeld(t) && t.Status.State == swarmapi.TaskStatePending:
			// The scheduler has it in its queue: see fence. The orchestrator creates another.
			p.deletedTasks = append(p.deletedTasks, t)
		case IsHeld(t) && p.isSurplus(t):
			// The next pass dismisses it. SwarmKit's updater would take a later removal for a failure, or wait forever.
		case IsHeld(t):
			p.place(t)
		case t.NodeID == "" && t.Status.Err != "" && t.Spec.Placement != nil && slices.Contains(t.Spec.Placement.Constraints, lastingOnly):
			t.Spec.Placement = placementOf(t)
			p.changeTask(t)
		}
	}
}

// changes returns the plan's decisions for the store. The order matters: the places of tasks rely on the nodes' labels
// and on the moves.
func (p *volumePlan) changes() (changes []func(store.Tx) error) {
	for _, n := range p.changedNodes {
		changes = append(changes, func(tx store.Tx) error { return store.UpdateNode(tx, n) })
	}
	for _, m := range p.newMoves {
		changes = append(changes, m.create)
	}
	for _, t := range p.changedTasks {
		changes = append(changes, func(tx store.Tx) error { return store.UpdateTask(tx, t) })
	}
	for _, t := range p.deletedTasks {
		changes = append(changes, func(tx store.Tx) error { return store.DeleteTask(tx, t.ID) })
	}
	return changes
}

// takeStock brings the nodes' labels and the tasks' marks up to date, and indexes the tasks.
func (p *volumePlan) takeStock() {
	slices.SortStableFunc(p.tasks, byCreation)
	p.labelNodes()
	p.updateCopies()
	p.users, p.creating = make(map[model.VolumeAt][]*swarmapi.Task), make(map[string]*swarmapi.Task)
	p.slotsOn, p.namedBy = make(map[serviceOn]map[uint64]bool), make(map[serviceVolume]map[uint64]bool)
	previous := make(map[slotKey]*swarmapi.Task)
	for _, t := range p.tasks {
		p.markRanOn(t, previous[slotOf(t)])
		if hasRun(t) || len(marks(t, markRanOn)) > 0 {
			previous[slotOf(t)] = t
		}
		if isWanted(t) {
			p.index(t)
		}
	}
	p.rankCopies()
}

func (p *volumePlan) index(t *swarmapi.Task) {
	for _, volume := range p.mounts(t).all {
		addSlot(p.namedBy, serviceVolume{t.ServiceID, volume}, t.Slot)
	}
	if n := p.homeOf(t); n != nil {
		p.claim(t, n)
	} else if !IsHeld(t) && t.Status.Err == "" {
		p.noteCreating(t)
	}
	if m := p.moveOf(t); m != nil && m.holdsTasks() && IsHeld(t) {
		addSlot(p.slotsOn, serviceOn{t.ServiceID, m.To}, t.Slot)
	}
}

func addSlot[K comparable](slots map[K]map[uint64]bool, key K, slot uint64) {
	if slots[key] == nil {
		slots[key] = make(map[uint64]bool)
	}
	slots[key][slot] = true
}

// claim records that a task's slot has a node's copies of its volumes.
func (p *volumePlan) claim(t *swarmapi.Task, n *swarmapi.Node) {
	addSlot(p.slotsOn, serviceOn{t.ServiceID, n.ID}, t.Slot)
	for _, volume := range p.mounts(t).all {
		at := model.VolumeAt{NodeID: n.ID, Name: volume}
		p.users[at] = append(p.users[at], t)
	}
}

func (p *volumePlan) noteCreating(t *swarmapi.Task) {
	for _, volume := range p.pinned(t) {
		if p.creating[volume] == nil && !p.isKnown(volume) {
			p.creating[volume] = t
		}
	}
}

// writers returns the tasks that a node's copy of a volume pins, in a new slice.
func (p *volumePlan) writers(n *swarmapi.Node, volume string) []*swarmapi.Task {
	users := slices.Clone(p.users[model.VolumeAt{NodeID: n.ID, Name: volume}])
	return slices.DeleteFunc(users, func(t *swarmapi.Task) bool { return !slices.Contains(p.pinned(t), volume) })
}

func (p *volumePlan) mounts(t *swarmapi.Task) taskMounts {
	m, ok := p.mountsOf[t]
	if !ok {
		m = taskMounts{all: spec.TaskVolumes(t), pinned: spec.PinnedVolumes(t, p.policies[t.ServiceID])}
		if p.mountsOf == nil {
			p.mountsOf = make(map[*swarmapi.Task]taskMounts)
		}
		p.mountsOf[t] = m
	}
	return m
}

// pinned returns the volumes that tie a task to a node. The caller must not change the slice.
func (p *volumePlan) pinned(t *swarmapi.Task) []string { return p.mounts(t).pinned }

// homeOf returns the node of a task. For a task without one, it is the node on which its slot ran last, if the slot's
// volumes are still there.
func (p *volumePlan) homeOf(t *swarmapi.Task) *swarmapi.Node {
	if t.NodeID != "" {
		return p.node(t.NodeID)
	}
	if n := p.node(ranLastOn(t)); n != nil && hasAny(n, p.pinned(t)) {
		return n
	}
	return nil
}

func (p *volumePlan) noteChanged(n *swarmapi.Node) {
	if !slices.Contains(p.changedNodes, n) {
		p.changedNodes = append(p.changedNodes, n)
	}
}

func (p *volumePlan) changeTask(t *swarmapi.Task) {
	if p.isChanged == nil {
		p.isChanged = make(map[*swarmapi.Task]bool)
	}
	if !p.isChanged[t] {
		p.isChanged[t], p.changedTasks = true, append(p.changedTasks, t)
	}
}

func (p *volumePlan) node(id string) *swarmapi.Node { return findNode(p.nodes, id) }

func findNode(nodes []*swarmapi.Node, id string) *swarmapi.Node {
	if i := slices.IndexFunc(nodes, func(n *swarmapi.Node) bool { return n.ID == id }); i >= 0 {
		return nodes[i]
	}
	return nil
}

// nodesWhere returns some of the nodes, in a new slice.
func (p *volumePlan) nodesWhere(wanted func(*swarmapi.Node) bool) []*swarmapi.Node {
	return slices.DeleteFunc(slices.Clone(p.nodes), func(n *swarmapi.Node) bool { return !wanted(n) })
}

// markRanOn gives a new task the nodes of its slot's earlier tasks, whose history SwarmKit prunes. previous may be nil.
func (p *volumePlan) markRanOn(t, previous *swarmapi.Task) {
	if previous == nil || !isWanted(t) || len(marks(t, markRanOn)) > 0 {
		return
	}
	if !slices.ContainsFunc(p.pinned(t), func(volume string) bool { return slices.Contains(p.pinned(previous), volume) }) {
		return
	}
	nodes := marks(previous, markRanOn)
	if hasRun(previous) {
		nodes = slices.DeleteFunc(nodes, func(node string) bool { return strings.HasPrefix(node, previous.NodeID+" ") })
		nodes = slices.Insert(nodes, 0, p.ranOnValue(previous.NodeID))
	}
	setMarks(t, markRanOn, nodes[:min(len(nodes), maxRanOn)]...)
	p.changeTask(t)
}

func (p *volumePlan) ranOnValue(nodeID string) string {
	name := nodeID
	if n := p.node(nodeID); n != nil {
		name = cmp.Or(spec.Hostname(n), name)
	}
	return nodeID + " " + name
}

// placementOf returns a copy of a task's placement, without the leader's constraints.
func placementOf(t *swarmapi.Task) *swarmapi.Placement {
	placement := cmp.Or(t.Spec.Placement.Copy(), &swarmapi.Placement{})
	placement.Constraints = slices.DeleteFunc(placement.Constraints, func(c string) bool { return c == fence || c == lastingOnly })
	return placement
}

// place releases a held task, or says why it waits.
func (p *volumePlan) place(t *swarmapi.Task) {
	c := p.choose(t)
	if c.needsSurvey {
		p.unsurveyed = append(p.unsurveyed, t)
		return
	}
	if c.node != nil && c.node != p.homeOf(t) {
		p.claim(t, c.node) // also if the task waits for that node, so that the other slots do not
	}
	wait := c.wait
	if wait == "" {
		wait = p.awaitPredecessor(t, c.node)
	}
	if wait == "" {
		p.release(t, c)
		return
	}
	if t.Status.Err != wait {
		t.Spec.Placement, t.Status.Err = placementOf(t), wait
		t.Spec.Placement.Constraints = append(t.Spec.Placement.Constraints, fence)
		if setMarks(t, markBlocked); c.wait != "" && !c.isBrief {
			setMarks(t, markBlocked, "true")
		}
		p.changeTask(t)
	}
}

// awaitPredecessor returns why a task has to wait for the one before it, or "". home may be nil.
func (p *volumePlan) awaitPredecessor(t *swarmapi.Task, home *swarmapi.Node) string {
	if previous := p.resumable[slotOf(t)]; previous != nil {
		if home == nil || home.ID == previous.NodeID {
			return fmt.Sprintf("waiting for task %s to end, or to resume after an outage", naming.Task(previous))
		}
		setMarks(previous, markSuperseded, "true")
		p.changeTask(previous)
	}
	if previous := p.occupants[slotOf(t)]; previous != nil {
		return awaitOccupant(previous)
	}
	return ""
}

// release passes a task on to the scheduler.
func (p *volumePlan) release(t *swarmapi.Task, c choice) {
	placement := placementOf(t)
	switch {
	case c.node != nil:
		t.NodeID = c.node.ID
		if taken := p.demands[t.NodeID]; taken != nil {
			taken.add(t)
		}
		if c.hasFiles && len(marks(t, markRanOn)) > 0 { // the task leaves none behind
			setMarks(t, markRanOn, p.ranOnValue(c.node.ID))
		}
	case len(p.pinned(t)) > 0 && slices.ContainsFunc(p.nodes, isEphemeral):
		placement.Constraints = append(placement.Constraints, lastingOnly)
		fallthrough
	default:
		p.noteCreating(t)
	}
	if t.Spec.Placement != nil || len(placement.Constraints) > 0 {
		t.Spec.Placement = placement
	}
	t.Status.Err = ""
	setMarks(t, markPlaced, "true")
	setSlotAddrs(t, p.addrs[t.ID])
	p.changeTask(t)
}

func isEphemeral(n *swarmapi.Node) bool { return inspect.EngineLabel(n, inspect.LabelEphemeral) != "" }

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
