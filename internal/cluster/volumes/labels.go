package volumes

import (
	"cmp"
	"slices"
	"strings"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/cluster/spec"
)

// The values of a node's label for a volume. Any other value is a user's choice. A leader of 0.12 takes valueUsed for
// one, and so prefers the same copy.
const (
	valueUsed     = "used"     // a slot has this copy, or had it when the volume was last in use
	valueOlder    = "auto"     // a slot had it once
	valueRestored = "restored" // it is a backup's copy of a removed node's volume, and no task has run with it yet
)

// maxVolumeLabels is the number of volumes from which a node loses the labels of those that no slot has. A survey
// still finds them.
const maxVolumeLabels = 1000

// A rank orders the copies of a volume. Those with the highest rank count.
type rank int

const (
	rankNone  rank = iota
	rankFound      // the node has it, but no label
	rankOlder
	rankUsed
	rankChosen
)

func labelRank(n *swarmapi.Node, volume string) rank {
	switch value, ok := n.Spec.Annotations.Labels[spec.LabelVolumePrefix+volume]; {
	case !ok:
		return rankNone
	case value == valueOlder:
		return rankOlder
	case value == valueUsed, value == valueRestored:
		return rankUsed
	}
	return rankChosen
}

func hasVolume(n *swarmapi.Node, volume string) bool { return labelRank(n, volume) > rankNone }

func hasAny(n *swarmapi.Node, volumes []string) bool {
	return slices.ContainsFunc(volumes, func(volume string) bool { return hasVolume(n, volume) })
}

// isUsersChoice reports whether a user has labelled a node with one of the volumes.
func isUsersChoice(n *swarmapi.Node, volumes []string) bool {
	return slices.ContainsFunc(volumes, func(volume string) bool { return labelRank(n, volume) == rankChosen })
}

func labelOf(n *swarmapi.Node, volume string) string {
	return n.Spec.Annotations.Labels[spec.LabelVolumePrefix+volume]
}

func setLabel(n *swarmapi.Node, key, value string) {
	if n.Spec.Annotations.Labels == nil {
		n.Spec.Annotations.Labels = make(map[string]string)
	}
	n.Spec.Annotations.Labels[key] = value
}

// volumesOf returns the sorted names of the volumes that a node has by its labels.
func volumesOf(n *swarmapi.Node) (volumes []string) {
	for key := range n.Spec.Annotations.Labels {
		if volume, ok := strings.CutPrefix(key, spec.LabelVolumePrefix); ok {
			volumes = append(volumes, volume)
		}
	}
	slices.Sort(volumes)
	return volumes
}

// countingNodes returns the nodes whose labels give a volume the highest rank.
func countingNodes(nodes []*swarmapi.Node, volume string) (best []*swarmapi.Node) {
	top := rankFound
	for _, n := range nodes {
		if r := labelRank(n, volume); r > top {
			top, best = r, []*swarmapi.Node{n}
		} else if r == top {
			best = append(best, n)
		}
	}
	return best
}

// label changes a node's label for a volume, unless that is the user's.
func (p *volumePlan) label(n *swarmapi.Node, volume, value string) {
	if labelRank(n, volume) != rankChosen && labelOf(n, volume) != value {
		setLabel(n, spec.LabelVolumePrefix+volume, value)
		p.noteChanged(n)
	}
}

func (p *volumePlan) dropLabel(n *swarmapi.Node, key string) {
	delete(n.Spec.Annotations.Labels, key)
	p.noteChanged(n)
}

// isKnown reports whether a node has the label of a volume.
func (p *volumePlan) isKnown(volume string) bool {
	return slices.ContainsFunc(p.nodes, func(n *swarmapi.Node) bool { return hasVolume(n, volume) })
}

// labelNodes records where the slots ran last.
func (p *volumePlan) labelNodes() {
	last := make(map[slotKey]*swarmapi.Task)
	for _, t := range p.tasks {
		if hasRun(t) {
			last[slotOf(t)] = t
		}
	}
	for _, t := range p.tasks {
		n, volumes := p.node(t.NodeID), p.pinned(t)
		if last[slotOf(t)] != t || n == nil || len(volumes) == 0 || len(marks(t, markLabelled)) > 0 {
			continue
		}
		for _, volume := range volumes {
			// A task that has ended gets one chance, so that it does not undo the move or the removal of its volume.
			if (isWanted(t) || !p.isKnown(volume)) && !slices.Contains(p.missingOn(volume), n.ID) {
				p.label(n, volume, valueUsed)
			}
		}
		if t.Status.State > swarmapi.TaskStateRunning {
			setMarks(t, markLabelled, "true")
			p.changeTask(t)
		}
	}
}

// rankCopies makes the labels say which copies were used last, for the time when the services are gone.
func (p *volumePlan) rankCopies() {
	running, homeless := make(map[string]bool), make(map[string]bool)
	for _, t := range p.tasks {
		if !isWanted(t) {
			continue
		}
		for _, volume := range p.pinned(t) {
			running[volume] = running[volume] || hasRun(t)
			homeless[volume] = homeless[volume] || p.homeOf(t) == nil // it may yet take an unused copy
		}
	}
	for _, n := range p.nodes {
		var unused []string
		all := volumesOf(n)
		for _, volume := range all {
			value, used := labelOf(n, volume), len(p.writers(n, volume)) > 0
			switch {
			case used && value == valueOlder:
				p.label(n, volume, valueUsed)
			case used || value != valueUsed && value != valueOlder:
			case running[volume] && !homeless[volume]:
				p.label(n, volume, valueOlder)
				fallthrough
			default:
				unused = append(unused, volume)
			}
		}
		slices.SortStableFunc(unused, func(a, b string) int { return cmp.Compare(labelRank(n, a), labelRank(n, b)) })
		for _, volume := range unused[:min(len(unused), max(len(all)-maxVolumeLabels, 0))] {
			p.dropLabel(n, spec.LabelVolumePrefix+volume)
		}
	}
}
