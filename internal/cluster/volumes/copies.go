package volumes

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
)

// A restored manager has copies of other nodes' volumes. Nobody but the user can tell whether such a node
// is lost or returns with newer data. So a copy is a spare until the user removes its node from the swarm.
// Then its slot runs on the manager, or else the leader moves the copy to a node that can take the slot.

// A Copy is a restored manager's copy of another node's volume.
type Copy struct {
	NodeID  string
	Volume  string // the name on that node
	As      string // the name on the manager; it differs if several nodes have a volume of that name
	Created time.Time
}

// Prefixes of a restored manager's labels.
const (
	// labelCopyPrefix and Copy.As mark a spare. The value is "VOLUME NODE-ID TIME".
	labelCopyPrefix = "ovnd.restored."
	// labelMissingPrefix and the name of a volume list the IDs of the nodes whose copies the backup lacked.
	labelMissingPrefix = "ovnd.missing."
)

// addCopy gives a restored manager the labels for a copy.
func addCopy(n *swarmapi.Node, c Copy) {
	setLabel(n, labelCopyPrefix+c.As, c.Volume+" "+c.NodeID+" "+c.Created.UTC().Format(time.RFC3339))
	if c.As == c.Volume {
		delete(n.Spec.Annotations.Labels, spec.LabelVolumePrefix+c.As) // of a volume that it had once
	} else {
		setLabel(n, spec.LabelVolumePrefix+c.As, valueRestored)
	}
}

// copiesOn returns the copies that a node's labels list, sorted by name.
func copiesOn(n *swarmapi.Node) (copies []Copy) {
	for key, value := range n.Spec.Annotations.Labels {
		as, ok := strings.CutPrefix(key, labelCopyPrefix)
		if !ok {
			continue
		}
		if fields := strings.Fields(value); len(fields) == 3 {
			created, _ := time.Parse(time.RFC3339, fields[2]) // only messages show it
			copies = append(copies, Copy{Volume: fields[0], NodeID: fields[1], As: as, Created: created})
		}
	}
	slices.SortFunc(copies, func(a, b Copy) int { return cmp.Compare(a.As, b.As) })
	return copies
}

// Spares returns the copies on a node that no task uses, sorted by name.
func Spares(n *swarmapi.Node, tasks []*swarmapi.Task) []Copy {
	return slices.DeleteFunc(copiesOn(n), func(c Copy) bool { return isInUse(tasks, n, c.As) })
}

// isInUse reports whether a task runs with a volume of a node.
func isInUse(tasks []*swarmapi.Task, n *swarmapi.Node, volume string) bool {
	return slices.ContainsFunc(tasks, func(t *swarmapi.Task) bool {
		return t.NodeID == n.ID && isWanted(t) && hasRun(t) && slices.Contains(spec.VolumesOnNode(t, n), volume)
	})
}

// isSetAside reports whether a node's copy of a volume is a spare, or has been moved and awaits its deletion.
func (p *volumePlan) isSetAside(n *swarmapi.Node, volume string) bool {
	_, isSpare := n.Spec.Annotations.Labels[labelCopyPrefix+volume]
	return isSpare || slices.ContainsFunc(p.moves, func(m *Move) bool {
		return m.Phase == PhaseMoved && m.From == n.ID && m.has(volume) && p.node(m.To) != nil
	})
}

// updateCopies lets spares take the place of their removed nodes. A copy that a slot uses is no longer a spare, and a volume
// is no longer missing when its node is back or the user has chosen one.
func (p *volumePlan) updateCopies() {
	for _, n := range p.nodes {
		for _, c := range copiesOn(n) {
			switch {
			case labelOf(n, c.As) == valueUsed, labelRank(n, c.As) == rankChosen:
			case c.As != c.Volume || p.node(c.NodeID) != nil:
				continue
			default:
				p.label(n, c.As, valueRestored)
			}
			p.dropLabel(n, labelCopyPrefix+c.As)
		}
		for key := range n.Spec.Annotations.Labels {
			if volume, ok := strings.CutPrefix(key, labelMissingPrefix); ok {
				chosen := slices.ContainsFunc(p.nodes, func(o *swarmapi.Node) bool { return labelRank(o, volume) == rankChosen })
				p.dropMissing(n, volume, func(id string) bool {
					owner := p.node(id)
					return chosen || owner != nil && owner != n && inspect.EngineLabel(owner, inspect.LabelRestored) == ""
				})
			}
		}
	}
}

// dropMissing takes some nodes off a restored manager's list for a missing volume.
func (p *volumePlan) dropMissing(manager *swarmapi.Node, volume string, found func(nodeID string) bool) {
	key := labelMissingPrefix + volume
	before := strings.Fields(manager.Spec.Annotations.Labels[key])
	switch after := slices.DeleteFunc(slices.Clone(before), found); len(after) {
	case len(before):
	case 0:
		p.dropLabel(manager, key)
	default:
		setLabel(manager, key, strings.Join(after, " "))
		p.noteChanged(manager)
	}
}

// missingOn returns the IDs of the nodes whose copy of a volume the restored backup lacked.
func (p *volumePlan) missingOn(volume string) []string { return missingOn(p.nodes, volume) }

func missingOn(nodes []*swarmapi.Node, volume string) (ids []string) {
	for _, n := range nodes {
		ids = append(ids, strings.Fields(n.Spec.Annotations.Labels[labelMissingPrefix+volume])...)
	}
	return ids
}

// hasCurrent reports whether a node offers a copy of a volume that was in use at the end, and is not another service's.
func hasCurrent(offers []offer, volume string) bool {
	return slices.ContainsFunc(offers, func(o offer) bool {
		i := slices.Index(o.volumes, volume)
		return i >= 0 && o.copies[i].rank >= rankUsed && o.copies[i].need == needRequired
	})
}

// awaitMissing lets a task wait if the restored backup lacked its data.
func (p *volumePlan) awaitMissing(t *swarmapi.Task, offers []offer) (choice, bool) {
	for _, volume := range p.pinned(t) {
		gone := slices.DeleteFunc(p.missingOn(volume), func(id string) bool { n := p.node(id); return n != nil && hasVolume(n, volume) })
		if last := ranLastOn(t); slices.Contains(gone, last) || last == "" && len(gone) > 0 && !hasCurrent(offers, volume) {
			return waiting(`waiting for volume %s, which the restored backup lacks: take it from another backup with "ovnd volume restore FILE %[1]s", or start with what a node has, perhaps nothing, by "ovnd node update --label-add %s%[1]s NODE"`,
				volume, spec.LabelVolumePrefix), true
		}
	}
	return choice{}, false
}

// awaitSpares delivers the copies of a task's volumes that were restored under other names, if their node was removed.
func (p *volumePlan) awaitSpares(t *swarmapi.Task, offers []offer) (choice, bool) {
	if len(offers) > 0 && offers[0].rank == rankChosen {
		return choice{}, false
	}
	last := ranLastOn(t)
	for _, n := range p.nodes {
		spares, origin := make(map[string]string), last
		for _, c := range copiesOn(n) {
			if c.As == c.Volume || !slices.Contains(p.pinned(t), c.Volume) || p.node(c.NodeID) != nil || p.isMoving(n, c.As) {
				continue
			}
			if origin == "" && !hasCurrent(offers, c.Volume) {
				origin = c.NodeID
			}
			if c.NodeID == origin {
				spares[c.Volume] = c.As
			}
		}
		if len(spares) > 0 {
			return p.deliver(t, n, spares), true
		}
	}
	return choice{}, false
}

// deliver moves a task's restored volumes from the manager to a node that can take the task. spares has the names on
// the manager, where they differ.
func (p *volumePlan) deliver(t *swarmapi.Task, manager *swarmapi.Node, spares map[string]string) choice {
	m := &Move{From: manager.ID, Phase: PhaseStopping, Service: t.ServiceID, Slot: t.Slot}
	for _, volume := range p.pinned(t) {
		if as, ok := spares[volume]; ok || labelOf(manager, volume) == valueRestored {
			m.Volumes = append(m.Volumes, MovedVolume{Name: volume, FromName: cmp.Or(as, volume)})
		}
	}
	targets := p.nodesWhere(func(n *swarmapi.Node) bool {
		return obstacle(n, t) == "" && p.hasRoom(n, t) && inspect.CanMoveVolumes(n) && !isEphemeral(n) &&
			!slices.ContainsFunc(m.Volumes, func(v MovedVolume) bool { return p.isTaken(t, n, v, manager) })
	})
	if len(targets) == 0 {
		text := fmt.Sprintf("waiting for a node that can take the task and its restored volume %s, which is on node %s: add a node, or change the service's constraints or its limit of replicas for each node",
			m.names(), spec.Hostname(manager))
		if v := m.Volumes[0]; v.Name != v.FromName {
			text += fmt.Sprintf(`. That node has another volume %s, so the restored one is named %s. To use the other one, run "ovnd node update --label-add %s%[1]s %[4]s"`,
				v.Name, v.FromName, spec.LabelVolumePrefix, UniqueName(p.nodes, manager))
		}
		return choice{wait: text}
	}
	to := slices.MinFunc(targets, func(a, b *swarmapi.Node) int { return cmp.Compare(p.siblingsOn(a, t), p.siblingsOn(b, t)) })
	m.To = to.ID
	if to == manager { // only the names change
		m.Volumes = slices.DeleteFunc(m.Volumes, func(v MovedVolume) bool { return v.Name == v.FromName })
	}
	p.moves, p.newMoves = append(p.moves, m), append(p.newMoves, m)
	addSlot(p.slotsOn, serviceOn{t.ServiceID, to.ID}, t.Slot)
	return choice{wait: m.describe(p.nodes), isBrief: true}
}

// isTaken reports whether a node has another volume with the name of a restored one, or is getting one.
func (p *volumePlan) isTaken(t *swarmapi.Task, n *swarmapi.Node, v MovedVolume, manager *swarmapi.Node) bool {
	if n == manager && v.Name == v.FromName {
		return false
	}
	arrives := slices.ContainsFunc(p.moves, func(m *Move) bool { return m.To == n.ID && m.has(v.Name) && m.Phase != PhaseFailed })
	c := p.copyOn(t, n, v.Name)
	return arrives || c.rank > rankNone || c.Name != ""
}

// isMoving reports whether a move takes a volume away from a node.
func (p *volumePlan) isMoving(n *swarmapi.Node, volume string) bool {
	return slices.ContainsFunc(p.moves, func(m *Move) bool {
		return m.From == n.ID && m.holdsTasks() && slices.ContainsFunc(m.Volumes, func(v MovedVolume) bool { return v.FromName == volume })
	})
}

// afterRemoval says what a service does without the node that has its volume.
func afterRemoval(nodes []*swarmapi.Node, nodeID, volume string) string {
	for _, n := range nodes {
		for _, c := range copiesOn(n) {
			if c.NodeID == nodeID && c.Volume == volume {
				return fmt.Sprintf("starts the service with the backup of %s, which is on node %s", c.Created.Format("2006-01-02 15:04 MST"), spec.Hostname(n))
			}
		}
	}
	if slices.Contains(missingOn(nodes, volume), nodeID) {
		return "leaves the service waiting, because the restored backup lacks the volume"
	}
	return "starts the service on another node, without the volume's data"
}

// backupOf returns the copies in a backup, each as the volume of its node.
func backupOf(managerID string, own []string, copies []Copy) map[model.VolumeAt]bool {
	has := make(map[model.VolumeAt]bool)
	for _, name := range own {
		has[model.VolumeAt{NodeID: managerID, Name: name}] = true
	}
	for _, c := range copies {
		has[model.VolumeAt{NodeID: c.NodeID, Name: c.Volume}] = true
	}
	return has
}
