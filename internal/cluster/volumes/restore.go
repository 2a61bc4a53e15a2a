package volumes

import (
	"regexp"
	"slices"
	"strings"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
)

// A Placement is what users have to know about the services of a restored swarm.
type Placement struct {
	// Waiting has the services whose volumes the backup lacks.
	Waiting []string
	// Constraints has, by service, the constraints that keep it from the manager's copies of its volumes.
	Constraints map[string][]string
}

// planOf returns a plan whose labels are up to date with a snapshot's tasks. It changes the snapshot.
func planOf(s *swarmapi.StoreSnapshot) *volumePlan {
	p := &volumePlan{nodes: s.Nodes, policies: make(map[string]string)}
	for _, service := range s.Services {
		p.policies[service.ID] = spec.VolumePolicy(&service.Spec.Annotations, &service.Spec.Task)
	}
	p.tasks = slices.DeleteFunc(slices.Clone(s.Tasks), func(t *swarmapi.Task) bool { _, exists := p.policies[t.ServiceID]; return !exists })
	p.takeStock()
	return p
}

// Outdated returns a function that reports whether a service has used another copy of a volume later than a node's,
// and no slot has that node's. It brings the snapshot's labels up to date.
func Outdated(s *swarmapi.StoreSnapshot) func(nodeID, volume string) bool {
	return planOf(s).isOutdated
}

func (p *volumePlan) isOutdated(nodeID, volume string) bool {
	n, counting := p.node(nodeID), countingNodes(p.nodes, volume)
	return n != nil && len(counting) > 0 && !slices.Contains(counting, n) && len(p.writers(n, volume)) == 0
}

// Restore records in a snapshot which volumes the restored manager has: its own, and the copies, which must not be
// outdated. The other volumes that services use are missing. The manager must be the only one in the snapshot already,
// because constraints may name the role.
func Restore(s *swarmapi.StoreSnapshot, nodeID string, own []string, copies []Copy) Placement {
	p, result := planOf(s), Placement{Constraints: make(map[string][]string)}
	self, has := p.node(nodeID), backupOf(nodeID, own, copies)
	for at, tasks := range p.users {
		for _, t := range tasks {
			service := t.ServiceAnnotations.Name
			switch {
			case !slices.Contains(p.pinned(t), at.Name), isEphemeral(p.node(at.NodeID)):
			case !has[at] && hasVolume(p.node(at.NodeID), at.Name):
				result.Waiting = append(result.Waiting, service)
				if at.NodeID == nodeID && t.NodeID != "" { // the node would start a task that it was preparing
					t.Status.State, t.Status.Err = swarmapi.TaskStateFailed, "the backup lacks volume "+at.Name
					t.Status.RuntimeStatus = &swarmapi.TaskStatus_Container{Container: new(swarmapi.ContainerStatus)} // see hasRun
				}
			case at.NodeID != nodeID:
				i := slices.IndexFunc(s.Services, func(s *swarmapi.Service) bool { return s.ID == t.ServiceID })
				if unmet := unmetConstraints(self, &s.Services[i].Spec); len(unmet) > 0 {
					result.Constraints[service] = unmet
				}
			}
		}
	}
	p.markMissing(self, has)
	for _, c := range copies {
		addCopy(self, c)
	}
	slices.Sort(result.Waiting)
	result.Waiting = slices.Compact(result.Waiting)
	return result
}

// markMissing lists the copies that count, and that a backup lacks, on its manager.
func (p *volumePlan) markMissing(self *swarmapi.Node, has map[model.VolumeAt]bool) {
	var missing []model.VolumeAt
	for _, n := range p.nodes {
		for _, volume := range volumesOf(n) {
			if at := (model.VolumeAt{NodeID: n.ID, Name: volume}); !has[at] && !p.isOutdated(n.ID, volume) && !isEphemeral(n) {
				missing = append(missing, at)
			}
		}
	}
	for _, volume := range volumesOf(self) {
		if !has[model.VolumeAt{NodeID: self.ID, Name: volume}] {
			p.dropLabel(self, spec.LabelVolumePrefix+volume)
			p.dropLabel(self, labelCopyPrefix+volume)
		}
	}
	for _, at := range missing {
		key := labelMissingPrefix + at.Name
		setLabel(self, key, strings.TrimSpace(self.Spec.Annotations.Labels[key]+" "+at.NodeID))
		if n := p.node(at.NodeID); labelRank(n, at.Name) == rankChosen { // only a later choice ends the wait
			setLabel(n, spec.LabelVolumePrefix+at.Name, valueUsed)
		}
	}
}

// unmetConstraints returns the constraints of a service that exclude a node.
func unmetConstraints(n *swarmapi.Node, s *swarmapi.ServiceSpec) []string {
	if s.Task.Placement == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(s.Task.Placement.Constraints), func(c string) bool {
		return len(spec.Candidates([]*swarmapi.Node{n}, &swarmapi.Placement{Constraints: []string{c}})) > 0
	})
}

var plainName = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,63}$`)

// UniqueName returns a name by which commands find a node. Nodes choose their own host names.
func UniqueName(nodes []*swarmapi.Node, n *swarmapi.Node) string {
	name := spec.Hostname(n)
	if !plainName.MatchString(name) || slices.ContainsFunc(nodes, func(o *swarmapi.Node) bool { return o != n && spec.Hostname(o) == name }) {
		return n.ID
	}
	return name
}

// OnNode returns the volumes that a node has by its labels, or that its tasks have used.
func OnNode(n *swarmapi.Node, tasks []*swarmapi.Task) []string {
	volumes := volumesOf(n)
	for _, t := range tasks {
		if t.NodeID == n.ID && hasRun(t) {
			volumes = append(volumes, spec.VolumesOnNode(t, n)...)
		}
	}
	slices.Sort(volumes)
	return slices.Compact(volumes)
}
