package node

import (
	"context"
	"errors"

	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/model"
)

// volumeFinder returns the finder of the swarm's volumes. It may be called before the node has its parts.
func (n *Node) volumeFinder() model.VolumeFinder { return lazyVolumeFinder{n} }

// A lazyVolumeFinder looks the node's parts up at each call, because the cluster both gets it and is one of them.
type lazyVolumeFinder struct{ node *Node }

// FindVolumes implements model.VolumeFinder.
func (f lazyVolumeFinder) FindVolumes(ctx context.Context, nodeIDs []string, q model.VolumeQuery) map[string]model.VolumeAnswer {
	n := f.node
	return apiserver.NewVolumeFinder(n.cluster, nodeDialer{n}, n.containers, n.volumeBackend()).FindVolumes(ctx, nodeIDs, q)
}

// volumeClaims returns the volumes that the swarm's services name. Workers know them too, from the feed of rules.
func (n *Node) volumeClaims() (model.VolumeClaims, error) {
	claims, m := model.VolumeClaims{}, n.current()
	switch {
	case n.cluster.Status() == string(swarm.LocalNodeStateInactive):
		return claims, nil
	case m == nil:
		return nil, errors.New("it has not joined its swarm yet")
	}
	services, err := m.Rules().CurrentServices()
	if err != nil {
		return nil, err
	}
	for _, s := range services {
		if s.Volumes == nil {
			return nil, errors.New("its manager runs an earlier version of ovnd")
		}
		claims[s.Name] = s.Volumes
	}
	return claims, nil
}
