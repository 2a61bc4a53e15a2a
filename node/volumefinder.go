package node

import (
	"context"

	"github.com/ovnd/ovnd/api"
	"github.com/ovnd/ovnd/internal/model"
)

// volumeFinder returns the finder of the swarm's volumes. It may be called before the node has its parts.
func (n *Node) volumeFinder() model.VolumeFinder { return lazyVolumeFinder{n} }

// A lazyVolumeFinder looks the node's parts up at each call, because the cluster both gets it and is one of them.
type lazyVolumeFinder struct{ node *Node }

// FindVolumes implements model.VolumeFinder.
func (f lazyVolumeFinder) FindVolumes(ctx context.Context, nodeIDs []string, q model.VolumeQuery) map[string]model.VolumeAnswer {
	n := f.node
	return api.NewVolumeFinder(api.Config{
		Swarm: swarmBackend{n.cluster, n}, Nodes: nodeDialer{n}, Containers: n.containers,
		Volumes: n.images.VolumeBackend(n.events, n.containers.VolumeUsers),
	}).FindVolumes(ctx, nodeIDs, q)
}
