package volumes

import (
	"context"
	"maps"
	"slices"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
)

const (
	// surveyTimeout limits the wait for the nodes' answers. For a node that does not answer, its labels count.
	surveyTimeout = 2 * time.Second
	// maxSurveyed limits the volumes in one question.
	maxSurveyed = 1000
)

// A survey has what the nodes have said about some volumes. Labels miss the volumes that users have created, filled or
// deleted themselves, and those of a node that has joined again. A survey is made once for each task that cannot simply
// return to its node, and again when another node is ready.
type survey struct {
	asked   []string // node IDs
	answers map[string]model.VolumeAnswer
}

// find returns a copy as its node describes it, or else the zero value. s may be nil.
func (s *survey) find(at model.VolumeAt) model.NodeVolume {
	if s != nil {
		for _, v := range s.answers[at.NodeID].Volumes {
			if v.Name == at.Name {
				return v
			}
		}
	}
	return model.NodeVolume{}
}

// lacks reports whether a node has answered, and has no such volume.
func (s *survey) lacks(at model.VolumeAt) bool {
	answer, ok := s.answers[at.NodeID]
	return ok && answer.Err == nil && s.find(at).Name == ""
}

func (p *volumePlan) isSurveyed(t *swarmapi.Task) bool {
	if p.surveys == nil {
		return true
	}
	s := p.surveys[t.ID]
	return s != nil && !slices.ContainsFunc(readyNodes(p.nodes), func(id string) bool { return !slices.Contains(s.asked, id) })
}

func readyNodes(nodes []*swarmapi.Node) (ids []string) {
	for _, n := range nodes {
		if n.Status.State == swarmapi.NodeStatus_READY {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// surveyFor asks the nodes for the volumes of some tasks, and removes the labels of volumes that are gone.
func (p *Placer) surveyFor(ctx context.Context, s *store.MemoryStore, tasks []*swarmapi.Task) error {
	var nodes []*swarmapi.Node
	s.View(func(tx store.ReadTx) { nodes, _ = store.FindNodes(tx, store.All) }) // it fails only for other selectors
	var names []string
	for i, t := range tasks {
		volumes := slices.DeleteFunc(spec.TaskVolumes(t), func(name string) bool { return slices.Contains(names, name) })
		if len(names)+len(volumes) > maxSurveyed && i > 0 {
			tasks = tasks[:i] // the next pass asks for the rest
			break
		}
		names = append(names, volumes...)
	}
	found := ask(ctx, p.Finder, nodes, names)
	// The nodes have their versions from before the question, so no label is removed that was set after it.
	plan := &volumePlan{nodes: nodes}
	for _, n := range nodes {
		for _, volume := range names {
			plan.forgetDeleted(n, volume, found)
		}
	}
	if err := Apply(s, plan.changes()); err != nil {
		return err
	}
	for _, t := range tasks {
		p.surveys[t.ID] = found
	}
	return nil
}

// ask makes a survey. It measures only the copies without a label, to tell empty ones from those with data.
func ask(ctx context.Context, finder model.VolumeFinder, nodes []*swarmapi.Node, names []string) *survey {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	s := &survey{asked: readyNodes(nodes)}
	s.answers = finder.FindVolumes(ctx, s.asked, model.VolumeQuery{Names: names})
	unlabelled := slices.DeleteFunc(slices.Clone(s.asked), func(id string) bool {
		return !slices.ContainsFunc(s.answers[id].Volumes, func(v model.NodeVolume) bool { return !hasVolume(findNode(nodes, id), v.Name) })
	})
	if len(unlabelled) > 0 {
		measured := finder.FindVolumes(ctx, unlabelled, model.VolumeQuery{Names: names, Sizes: true})
		maps.DeleteFunc(measured, func(_ string, a model.VolumeAnswer) bool { return a.Err != nil })
		maps.Copy(s.answers, measured)
	}
	return s
}

// forgetDeleted removes the labels that ovnd has given a node for a volume, if the node says that it has none.
func (p *volumePlan) forgetDeleted(n *swarmapi.Node, volume string, s *survey) {
	if !s.lacks(model.VolumeAt{NodeID: n.ID, Name: volume}) {
		return
	}
	if r := labelRank(n, volume); r > rankNone && r < rankChosen {
		p.dropLabel(n, spec.LabelVolumePrefix+volume)
	}
	if _, ok := n.Spec.Annotations.Labels[labelCopyPrefix+volume]; ok {
		p.dropLabel(n, labelCopyPrefix+volume)
	}
}
