package volumes

import (
	"regexp"
	"slices"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/cluster/spec"
)

// A Placement is what users have to know about the services of a restored swarm.
type Placement struct {
	Pinned []string // services that the restore has pinned
	// Constraints has, by service, the constraints that keep it from the manager's copies of its volumes.
	Constraints map[string][]string
}

// Restore records in a snapshot that the restored manager has its own volumes and the copies, and pins their
// services. The manager must be the only one in the snapshot already, because constraints may name the role.
func Restore(s *swarmapi.StoreSnapshot, nodeID string, own []string, copies []Copy) Placement {
	p := Placement{Constraints: make(map[string][]string)}
	if len(s.Nodes) == 1 {
		return p
	}
	self := findNode(s.Nodes, nodeID)
	copied := make([]string, len(copies))
	for i, c := range copies {
		addCopy(self, c)
		copied[i] = c.Volume
	}
	for _, service := range s.Services {
		name, volumes := service.Spec.Annotations.Name, serviceVolumes(service, s.Tasks)
		uses := func(volume string) bool { return volumes[volume] }
		hasCopy := slices.ContainsFunc(copied, uses)
		usesLocal := hasCopy || slices.ContainsFunc(own, uses)
		if usesLocal && pin(&service.Spec) {
			p.Pinned = append(p.Pinned, name)
		}
		if unmet := unmetConstraints(self, &service.Spec); hasCopy && len(unmet) > 0 {
			p.Constraints[name] = unmet
		}
	}
	slices.Sort(p.Pinned)
	return p
}

// serviceVolumes returns the volumes that a service's tasks may be pinned to.
func serviceVolumes(s *swarmapi.Service, tasks []*swarmapi.Task) map[string]bool {
	if spec.IsGlobal(&s.Spec) || spec.VolumePolicy(&s.Spec.Annotations, &s.Spec.Task) == spec.VolumesAny {
		return nil
	}
	names := spec.LocalVolumes(&s.Spec.Task)
	if len(names) == 0 {
		return nil
	}
	for _, t := range tasks {
		if t.ServiceID == s.ID {
			names = append(names, spec.TaskVolumes(t)...) // with templates expanded
		}
	}
	volumes := make(map[string]bool)
	for _, name := range names {
		volumes[name] = true
	}
	return volumes
}

// pin reports whether it has pinned a service that had no policy.
func pin(s *swarmapi.ServiceSpec) bool {
	if spec.VolumePolicy(&s.Annotations, &s.Task) != "" {
		return false
	}
	setLabel(&s.Annotations, spec.LabelVolumes, spec.VolumesPin)
	return true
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
