package volumes

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	cerrdefs "github.com/containerd/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
)

// A MoveRequest is what a user wants. The nodes are IDs.
type MoveRequest struct {
	Volume string
	From   string // empty: the node whose copy counts. For a backup, the node that had the volume then
	To     string // may be empty for a backup
	// Answers has all volumes of the nodes.
	Answers map[string]model.VolumeAnswer
	Replace bool // only for a backup
}

func conflict(format string, args ...any) error {
	return cerrdefs.ErrConflict.WithMessage(fmt.Sprintf(format, args...))
}

// A moveCheck decides whether a move is possible.
type moveCheck struct {
	*volumePlan
	*survey
	tx store.ReadTx
}

func newMoveCheck(tx store.ReadTx, req MoveRequest) (*moveCheck, error) {
	p, err := readVolumePlan(tx)
	if err != nil {
		return nil, err
	}
	for _, n := range p.nodes {
		if n.Role == swarmapi.NodeRoleManager && inspect.IsPresumedUp(n) && !inspect.CanMoveVolumes(n) {
			return nil, conflict("manager %s cannot move volumes: upgrade it to this version of ovnd, or demote it", spec.Hostname(n))
		}
	}
	p.takeStock()
	return &moveCheck{volumePlan: p, survey: &survey{answers: req.Answers}, tx: tx}, nil
}

func (c *moveCheck) copyAt(n *swarmapi.Node, volume string) model.NodeVolume {
	return c.find(model.VolumeAt{NodeID: n.ID, Name: volume})
}

// holders returns the nodes whose copies of a volume count.
func (c *moveCheck) holders(volume string) []*swarmapi.Node {
	exist := c.nodesWhere(func(n *swarmapi.Node) bool { return !c.lacks(model.VolumeAt{NodeID: n.ID, Name: volume}) })
	if best := countingNodes(exist, volume); len(best) > 0 {
		return append(best, slices.DeleteFunc(exist, func(n *swarmapi.Node) bool { // a user's label hides no other slot's copy
			return slices.Contains(best, n) || len(c.writers(n, volume)) == 0
		})...)
	}
	return c.nodesWhere(func(n *swarmapi.Node) bool { return c.copyAt(n, volume).Name != "" && !c.isSetAside(n, volume) })
}

// PlanMove returns the move for a request, and the tasks that go along. The move is nil if the volume is on the target
// already. It has more volumes than the requested one if those tasks mount more.
func PlanMove(tx store.ReadTx, req MoveRequest) (*Move, []*swarmapi.Task, error) {
	c, err := newMoveCheck(tx, req)
	if err != nil {
		return nil, nil, err
	}
	from, err := c.source(req)
	if err != nil || from.ID == req.To {
		return nil, nil, err
	}
	names, tasks := c.closure(from, req)
	m := &Move{From: from.ID, To: req.To, Phase: PhaseStopping}
	for _, name := range names {
		m.Volumes = append(m.Volumes, MovedVolume{Name: name, FromName: name})
		err = cmp.Or(err, c.checkMovable(from, name, tasks), c.checkVacant(m.To, name))
	}
	return m, tasks, cmp.Or(err, c.checkTarget(m.To, tasks))
}

func (c *moveCheck) source(req MoveRequest) (*swarmapi.Node, error) {
	holders := c.holders(req.Volume)
	if req.From != "" {
		if from := c.node(req.From); from != nil && !c.lacks(model.VolumeAt{NodeID: req.From, Name: req.Volume}) {
			holders = []*swarmapi.Node{from}
		} else if to := c.node(req.To); slices.Contains(holders, to) { // the command is repeated
			return to, nil
		} else {
			holders = nil
		}
	}
	switch len(holders) {
	case 0:
		return nil, cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf(`no such volume: %s. "ovnd volume ls" lists the volumes of all nodes`, req.Volume))
	case 1:
		if err := c.answers[holders[0].ID].Err; err != nil {
			return nil, conflict(`volume %s is on node %s, but %v. If that node is lost, use "ovnd volume restore FILE %[1]s"`, req.Volume, spec.Hostname(holders[0]), err)
		}
		return holders[0], nil
	}
	return nil, conflict("nodes %s each have a volume %s: choose one with --from NODE", hostnames(holders), req.Volume)
}

// SlotName returns the [model.SlotName] of a task.
func SlotName(t *swarmapi.Task) string { return model.SlotName(t.ServiceAnnotations.Name, t.Slot) }

// closure returns the volumes that have to move with one of a node, because a task mounts both, and those tasks. The
// first volume is the given one.
func (c *moveCheck) closure(from *swarmapi.Node, req MoveRequest) (names []string, tasks []*swarmapi.Task) {
	ofSlot := make(map[string][]string) // the volumes for the VOLUME lines of images
	for _, v := range c.answers[from.ID].Volumes {
		if slot := v.Labels[model.LabelSlotVolume]; slot != "" {
			ofSlot[slot] = append(ofSlot[slot], v.Name)
		}
	}
	local := slices.DeleteFunc(slices.Clone(c.tasks), func(t *swarmapi.Task) bool {
		return !isWanted(t) || c.homeOf(t) != from || len(c.mounts(t).all) == 0
	})
	local = append(local, c.idleSlots()...)
	names = []string{req.Volume}
	for i := 0; i < len(names); i++ {
		for _, t := range local {
			if slices.Contains(tasks, t) || !slices.Contains(c.mounts(t).all, names[i]) && !slices.Contains(ofSlot[SlotName(t)], names[i]) {
				continue
			}
			tasks = append(tasks, t)
			for _, name := range slices.Concat(c.mounts(t).all, ofSlot[SlotName(t)]) {
				v, there := c.copyAt(from, name), c.find(model.VolumeAt{NodeID: req.To, Name: name})
				// The target's copy will do for a volume that is only read, or is a directory of the machine.
				onlyRead := len(c.writers(from, name)) == 0 && !slices.Contains(c.pinned(t), name) && v.Labels[model.LabelSlotVolume] == ""
				stays := there.Name != "" && (len(v.Options) > 0 || onlyRead)
				if v.Name != "" && !stays && !slices.Contains(names, name) {
					names = append(names, name)
				}
			}
		}
	}
	return names, slices.DeleteFunc(tasks, func(t *swarmapi.Task) bool { return t.ID == "" })
}

// idleSlots returns a task without an ID for the first slot of each service that is scaled to 0.
func (c *moveCheck) idleSlots() (tasks []*swarmapi.Task) {
	for id := range c.policies {
		if s := store.GetService(c.tx, id); s.Spec.GetReplicated() != nil && s.Spec.GetReplicated().Replicas == 0 {
			tasks = append(tasks, &swarmapi.Task{ServiceID: id, Slot: 1, ServiceAnnotations: s.Spec.Annotations, Spec: s.Spec.Task})
		}
	}
	return tasks
}

// checkMovable returns an error if something uses a volume that cannot move with it.
func (c *moveCheck) checkMovable(from *swarmapi.Node, volume string, tasks []*swarmapi.Task) error {
	v := c.copyAt(from, volume)
	switch {
	case len(v.Options) > 0:
		return conflict("volume %s on node %s is a tmpfs or a directory of the machine, so it has no files of its own: create it on the other node with the same options",
			volume, spec.Hostname(from))
	case v.Labels[model.LabelSlotVolume] != "" && len(v.Tasks) > 0 && len(tasks) == 0:
		return conflict(`volume %s is for a VOLUME line of the image of task %s, which follows only named volumes: mount it by name first, with "ovnd service update --mount-add src=%[1]s,dst=PATH SERVICE"`,
			volume, v.Tasks[0])
	}
	return c.checkStoppable(from, volume, tasks)
}

// checkStoppable returns an error if a node's volume has other users than the tasks that a move stops.
func (c *moveCheck) checkStoppable(n *swarmapi.Node, volume string, tasks []*swarmapi.Task) error {
	v := c.copyAt(n, volume)
	for _, name := range v.Tasks {
		i := slices.IndexFunc(c.tasks, func(t *swarmapi.Task) bool { return strings.HasSuffix(name, "."+t.ID) })
		switch {
		case i >= 0 && c.tasks[i].JobIteration != nil:
			return conflict("the job %s uses volume %s: wait for its end", name, volume)
		case i >= 0 && (!isWanted(c.tasks[i]) || slices.Contains(tasks, c.tasks[i])):
		default:
			return conflict("task %s uses volume %s, and ovnd cannot hold it back meanwhile: scale its service to 0, or remove it if it is global", name, volume)
		}
	}
	if len(v.Users) > 0 {
		return conflict("volume %s is mounted by %s on node %s: remove that container first", volume, v.Users[0], spec.Hostname(n))
	}
	return nil
}

func (c *moveCheck) checkVacant(toID, volume string) error {
	if to := c.node(toID); to != nil && c.copyAt(to, volume).Name != "" {
		return conflict(`node %s has a volume %s already: choose another node, or delete that volume with "ovnd volume rm --node %s %[2]s"`,
			spec.Hostname(to), volume, UniqueName(c.nodes, to))
	}
	return nil
}

// checkTarget returns an error unless a node can take volumes and their tasks.
func (c *moveCheck) checkTarget(id string, tasks []*swarmapi.Task) error {
	to := c.node(id)
	if to == nil {
		return conflict("node %s was removed", id)
	}
	name := spec.Hostname(to)
	switch {
	case c.answers[id].Err != nil:
		return conflict("node %s cannot take the volume: %v", name, c.answers[id].Err)
	case isEphemeral(to):
		return conflict("node %s is ephemeral, and deletes its volumes when it stops: choose another node", name)
	case len(tasks) > 0 && unavailability(to) != "":
		return conflict("node %s cannot take the volume's tasks: %s", name, unavailability(to))
	}
	for _, t := range tasks {
		service := store.GetService(c.tx, t.ServiceID)
		if service == nil {
			continue
		}
		next := t.Copy()
		next.Spec = service.Spec.Task // a constraint that the user has removed is still in the task
		if err := c.checkFit(to, service, next); err != nil {
			return err
		}
		addSlot(c.slotsOn, serviceOn{t.ServiceID, id}, t.Slot)
	}
	return nil
}

func (c *moveCheck) checkFit(to *swarmapi.Node, s *swarmapi.Service, t *swarmapi.Task) error {
	node, service := spec.Hostname(to), s.Spec.Annotations.Name
	if unmet := unmetConstraints(to, &s.Spec); len(unmet) > 0 {
		return conflict(`node %s does not meet the constraint %s of service %s: remove it with "ovnd service update --constraint-rm '%[2]s' %[3]s", and from the stack file. The task stays with its volume anyway`,
			node, unmet[0], service)
	}
	if why := misfit(to, t); why != "" {
		return conflict("node %s cannot run service %s: %s", node, service, why)
	}
	if c.isFull(to, t) {
		return conflict("node %s has as many tasks of service %s as --replicas-max-per-node allows: choose another node", node, service)
	}
	if IsUpdating(s) && t.NodeID != "" && t.Status.State >= swarmapi.TaskStateAssigned { // the updater would take the stop for a failure
		return conflict("service %s is being updated: try again when that has ended", service)
	}
	return nil
}

// PlanRestore returns the move that makes a backup's volume the one that counts. self is the node that gets the volume if
// the request names none, and no node that runs has it.
func PlanRestore(tx store.ReadTx, req MoveRequest, self string) (*Move, []*swarmapi.Task, error) {
	c, err := newMoveCheck(tx, req)
	if err != nil {
		return nil, nil, err
	}
	m := &Move{Phase: PhaseStopping, FromBackup: true, Replace: req.Replace, Volumes: []MovedVolume{{Name: req.Volume, FromName: req.Volume}}}
	if m.From, err = c.restoredOver(req); err != nil {
		return nil, nil, err
	}
	from := c.node(m.From)
	isLive := from != nil && inspect.IsPresumedUp(from) && hasVolume(from, req.Volume)
	if m.To = cmp.Or(req.To, self); req.To == "" && isLive {
		m.To = m.From
	}
	tasks := slices.DeleteFunc(slices.Clone(c.tasks), func(t *swarmapi.Task) bool {
		return !isWanted(t) || m.From == "" || cmp.Or(t.NodeID, ranLastOn(t)) != m.From || !slices.Contains(c.pinned(t), req.Volume)
	})
	if err := c.checkTarget(m.To, tasks); err != nil {
		return nil, nil, err
	}
	to := c.node(m.To)
	const remedy = "to replace its data by the backup's, add --replace. To restore the backup beside it, add --as NEW-NAME"
	switch {
	case !req.Replace && c.copyAt(to, req.Volume).Name != "":
		return nil, nil, conflict("node %s has a volume %s already: "+remedy, spec.Hostname(to), req.Volume)
	case !req.Replace && isLive:
		return nil, nil, conflict("node %s has a volume %s, which services use: "+remedy, spec.Hostname(from), req.Volume)
	case isLive && from != to && slices.ContainsFunc(tasks, func(t *swarmapi.Task) bool { return len(c.pinned(t)) > 1 }):
		return nil, nil, conflict("the tasks of volume %s have more volumes on node %s: restore it there, and then move them together", req.Volume, spec.Hostname(from))
	}
	_, users := c.closure(to, MoveRequest{Volume: req.Volume})
	users = slices.DeleteFunc(users, func(t *swarmapi.Task) bool { return !slices.Contains(c.mounts(t).all, req.Volume) })
	return m, tasks, c.checkStoppable(to, req.Volume, users)
}

// restoredOver returns the ID of the node whose copy a backup's volume supersedes, or "". That node may have been removed.
func (c *moveCheck) restoredOver(req MoveRequest) (string, error) {
	if to := c.node(req.To); to != nil && len(c.writers(to, req.Volume)) > 0 {
		return to.ID, nil
	}
	lost, live := make(map[string]bool), make(map[string]bool)
	for _, id := range c.missingOn(req.Volume) {
		lost[id] = true
	}
	for _, t := range c.tasks {
		if last := ranLastOn(t); IsHeld(t) && isWanted(t) && last != "" && c.node(last) == nil && slices.Contains(c.pinned(t), req.Volume) {
			lost[last] = true
		}
	}
	for _, n := range c.holders(req.Volume) {
		if !inspect.IsPresumedUp(n) {
			lost[n.ID] = true
		} else if hasVolume(n, req.Volume) {
			live[n.ID] = true
		}
	}
	for _, ids := range []map[string]bool{lost, live} {
		switch sorted := slices.Sorted(maps.Keys(ids)); {
		case ids[req.From]:
			return req.From, nil
		case len(sorted) == 1:
			return sorted[0], nil
		case len(sorted) > 1:
			return "", conflict("%d nodes have a volume %s, and the backup's is from none of them: restore it with --as NEW-NAME, or with --node and --replace onto a node that has one", len(sorted), req.Volume)
		}
	}
	return "", nil
}
