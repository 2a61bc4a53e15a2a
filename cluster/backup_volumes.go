package cluster

import (
	"cmp"
	"regexp"
	"slices"
	"time"

	"github.com/moby/moby/api/types/swarm"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/cluster/spec"
)

// A BackupNode is another node of the swarm at the time of a backup.
type BackupNode struct {
	Node swarm.Node
	// Name is its host name if that is unique and valid in the name of a volume, or else its ID.
	Name    string
	Volumes []string // those that it has by its labels, or that its tasks have used
}

// A VolumeCopy is a restored manager's copy of another node's volume.
type VolumeCopy struct {
	NodeID  string
	Volume  string // the name on that node
	As      string // the name on the manager; it differs if several nodes have a volume of that name
	Created time.Time
}

// describeVolumes fills in what the store knows about volumes.
func (b *Backup) describeVolumes(s *swarmapi.StoreSnapshot) {
	for _, n := range s.Nodes {
		if n.ID == b.NodeID {
			b.Spares = slices.DeleteFunc(copiesOn(n), func(c VolumeCopy) bool { return isInUse(s.Tasks, n, c.As) })
		} else {
			b.Nodes = append(b.Nodes, BackupNode{Node: nodeFromAPI(n), Name: uniqueName(s.Nodes, n), Volumes: knownVolumes(n, s.Tasks)})
		}
	}
	slices.SortFunc(b.Nodes, func(x, y BackupNode) int { return cmp.Compare(x.Name, y.Name) })
}

var plainName = regexp.MustCompile(`^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,63}$`)

// uniqueName returns a name by which commands find a node. Nodes choose their own host names.
func uniqueName(nodes []*swarmapi.Node, n *swarmapi.Node) string {
	name := spec.Hostname(n)
	if !plainName.MatchString(name) || slices.ContainsFunc(nodes, func(o *swarmapi.Node) bool { return o != n && spec.Hostname(o) == name }) {
		return n.ID
	}
	return name
}

// knownVolumes returns the volumes that a node has by its labels, or that its tasks have used.
func knownVolumes(n *swarmapi.Node, tasks []*swarmapi.Task) []string {
	volumes := volumesOf(n)
	for _, t := range tasks {
		if t.NodeID == n.ID && hasRun(t) {
			volumes = append(volumes, spec.VolumesOnNode(t, n)...)
		}
	}
	slices.Sort(volumes)
	return slices.Compact(volumes)
}

// A Placement is what users have to know about the services of a restored swarm.
type Placement struct {
	Pinned []string // services that PlaceVolumes has pinned
	// Constraints has, by service, the constraints that keep it from the manager's copies of its volumes.
	Constraints map[string][]string
}

// PlaceVolumes records in the store that the restored manager has its own volumes, and copies of other
// nodes' volumes. It pins their services, which would otherwise move to a node without the data, or away from a
// node that returns with newer data. Call it before Restore. Afterwards the backup is not Locked.
func (b *Backup) PlaceVolumes(unlockKey string, own []string, copies []VolumeCopy) (Placement, error) {
	s, err := b.open(unlockKey)
	if err != nil {
		return Placement{}, err
	}
	p := placeVolumes(s, b.NodeID, own, copies)
	b.Store, err = s.Marshal()
	b.Locked = false
	return p, err
}

func placeVolumes(s *swarmapi.StoreSnapshot, nodeID string, own []string, copies []VolumeCopy) Placement {
	p := Placement{Constraints: make(map[string][]string)}
	if len(s.Nodes) == 1 {
		return p
	}
	keepOneManager(s, nodeID) // constraints may name the role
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
