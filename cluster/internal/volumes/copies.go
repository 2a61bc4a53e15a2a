package volumes

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/cluster/internal/inspect"
	"github.com/ovnd/ovnd/cluster/spec"
)

// A restored manager has copies of other nodes' volumes. Nobody but the user can tell whether such a node
// is lost or returns with newer data. So a copy is a spare until the user removes its node from the swarm.

// A Copy is a restored manager's copy of another node's volume.
type Copy struct {
	NodeID  string
	Volume  string // the name on that node
	As      string // the name on the manager; it differs if several nodes have a volume of that name
	Created time.Time
}

// labelCopyPrefix and Copy.As are the label of a node that has a spare. The value is "VOLUME NODE-ID TIME".
const labelCopyPrefix = "ovnd.restored."

// inherited is the value of a node's label for a volume that it has taken over from a removed node.
const inherited = "restored"

// addCopy gives a restored manager the labels for a copy.
func addCopy(n *swarmapi.Node, c Copy) {
	setLabel(&n.Spec.Annotations, labelCopyPrefix+c.As, c.Volume+" "+c.NodeID+" "+c.Created.UTC().Format(time.RFC3339))
	if c.As == c.Volume {
		delete(n.Spec.Annotations.Labels, spec.LabelVolumePrefix+c.As) // of a volume that it had once
	} else {
		setLabel(&n.Spec.Annotations, spec.LabelVolumePrefix+c.As, inherited)
	}
}

func setLabel(a *swarmapi.Annotations, key, value string) {
	if a.Labels == nil {
		a.Labels = make(map[string]string)
	}
	a.Labels[key] = value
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

// updateCopies lets spares take the place of their removed nodes. A copy that is in use or was deleted is no
// longer a spare.
func (p *volumePlan) updateCopies() {
	for _, n := range p.nodes {
		for _, c := range copiesOn(n) {
			switch {
			case p.isDeleted != nil && p.isDeleted(n.ID, c.As):
				delete(n.Spec.Annotations.Labels, spec.LabelVolumePrefix+c.As)
			case isInUse(p.tasks, n, c.As):
			case c.As != c.Volume || p.node(c.NodeID) != nil:
				continue
			case !hasVolume(n, c.As):
				setLabel(&n.Spec.Annotations, spec.LabelVolumePrefix+c.As, inherited)
			}
			delete(n.Spec.Annotations.Labels, labelCopyPrefix+c.As)
			p.noteChanged(n)
		}
	}
}

// inherits reports whether a task is the first of its slot to use a node's restored copy of a volume.
func inherits(n *swarmapi.Node, t *swarmapi.Task) bool {
	return !slices.ContainsFunc(marks(t, markRanOn), func(node string) bool { return strings.HasPrefix(node, n.ID+" ") }) &&
		slices.ContainsFunc(spec.TaskVolumes(t), func(volume string) bool {
			return n.Spec.Annotations.Labels[spec.LabelVolumePrefix+volume] == inherited
		})
}

// renamedCopy returns why a task has to wait if a removed node's volume was restored under another name. The
// user may want that one, unless the task stays on its node.
func (p *volumePlan) renamedCopy(t *swarmapi.Task) (wait string) {
	volumes := spec.TaskVolumes(t)
	for _, n := range p.nodes {
		for _, c := range copiesOn(n) {
			if c.As == c.Volume || !slices.Contains(volumes, c.Volume) || p.node(c.NodeID) != nil {
				continue
			}
			if homes := p.homes(t, []string{c.Volume}); len(homes) > 0 && (isUsersChoice(homes[0], t) || ranLastOn(t, homes[0])) {
				continue
			}
			return fmt.Sprintf(`several nodes had a volume %s, and the copy from a removed node is now volume %s on node %s: mount that copy, or choose which node's %[1]s to use with "ovnd node update --label-add %[4]s%[1]s NODE"`,
				c.Volume, c.As, spec.Hostname(n), spec.LabelVolumePrefix)
		}
	}
	return ""
}

// afterRemoval says what a service does without a node, if another has a copy of its volume.
func afterRemoval(nodes []*swarmapi.Node, nodeID, volume string) string {
	for _, n := range nodes {
		for _, c := range copiesOn(n) {
			switch {
			case c.NodeID != nodeID || c.Volume != volume:
			case c.As != c.Volume:
				return fmt.Sprintf("lets you choose among the copies, such as volume %s on node %s", c.As, spec.Hostname(n))
			default:
				return fmt.Sprintf("starts the service on node %s, with the backup of %s", spec.Hostname(n), c.Created.Format("2006-01-02 15:04 MST"))
			}
		}
	}
	return ""
}

// remedies returns sentences on how a task can go on without a node that is down.
func (p *volumePlan) remedies(home *swarmapi.Node, volumes []string) (text string) {
	if inspect.IsPresumedUp(home) {
		return ""
	}
	for _, n := range p.nodes { // a node that has left and joined again has a new ID
		if n.Status.State == swarmapi.NodeStatus_READY && spec.Hostname(n) == spec.Hostname(home) {
			const flag = " --label-add " + spec.LabelVolumePrefix
			text = fmt.Sprintf(`. If the new node of that name has the files, run "ovnd node update%s %s"`, flag+strings.Join(volumes, flag), n.ID)
		}
	}
	if effect := afterRemoval(p.nodes, home.ID, volumes[0]); effect != "" {
		text += fmt.Sprintf(`. If the node is lost, "ovnd node rm --force %s" %s`, UniqueName(p.nodes, home), effect)
	}
	return text
}
