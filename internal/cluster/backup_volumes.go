package cluster

import (
	"cmp"
	"slices"

	"github.com/moby/moby/api/types/swarm"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/cluster/volumes"
)

// A BackupNode is another node of the swarm at the time of a backup.
type BackupNode struct {
	Node swarm.Node
	// Name is its host name if that is unique and valid in the name of a volume, or else its ID.
	Name    string
	Volumes []string // those that it has by its labels, or that its tasks have used
}

// A VolumeCopy is a restored manager's copy of another node's volume.
type VolumeCopy = volumes.Copy

// A Placement is what users have to know about the services of a restored swarm.
type Placement = volumes.Placement

// describeVolumes fills in what the store knows about volumes.
func (b *Backup) describeVolumes(s *swarmapi.StoreSnapshot) {
	b.IsOutdated = volumes.Outdated(s)
	for _, n := range s.Nodes {
		if n.ID == b.NodeID {
			b.Spares = volumes.Spares(n, s.Tasks)
		} else {
			b.Nodes = append(b.Nodes, BackupNode{Node: nodeFromAPI(n), Name: volumes.UniqueName(s.Nodes, n), Volumes: volumes.OnNode(n, s.Tasks)})
		}
	}
	slices.SortFunc(b.Nodes, func(x, y BackupNode) int { return cmp.Compare(x.Name, y.Name) })
}

// ReadVolumes fills in what a stored backup says about volumes.
func (b *Backup) ReadVolumes(unlockKey string) error {
	s, err := b.open(unlockKey)
	if err == nil {
		b.describeVolumes(s)
	}
	return err
}

// PlaceVolumes records in the store that the restored manager has its own volumes, and copies of other
// nodes' volumes. Services whose volumes are among neither wait. Call it before Restore. Afterwards the backup is not Locked.
func (b *Backup) PlaceVolumes(unlockKey string, own []string, copies []VolumeCopy) (Placement, error) {
	s, err := b.open(unlockKey)
	if err != nil {
		return Placement{}, err
	}
	keepOneManager(s, b.NodeID)
	p := volumes.Restore(s, b.NodeID, own, copies)
	b.Store, err = s.Marshal()
	b.Locked = false
	return p, err
}
