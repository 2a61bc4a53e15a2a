package cluster

import (
	"context"
	"maps"
	"time"

	gogotypes "github.com/gogo/protobuf/types"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc"

	"github.com/ovnd/ovnd/crypto"
)

// TrustHooks report the data on which encrypted networks depend: this node's
// credentials and the removed nodes. As with [Hooks], the calls of each method come one
// at a time. After Hooks.Left no call comes for the swarm that was left.
type TrustHooks interface {
	// CredentialsChanged delivers this node's credentials, initially and within two
	// seconds after each change.
	CredentialsChanged(crypto.Credentials)
	// NodesRemoved delivers all nodes that were removed from the swarm, each with the
	// expiry of its certificate (zero: unknown): initially, if there are any, and after
	// each change. Only managers get this call. The callee owns the map.
	NodesRemoved(map[string]time.Time)
}

// A removedWatcher reports removed nodes to TrustHooks.
type removedWatcher struct{ *localNode }

// run reports removed nodes while this node is a manager, until ctx ends.
func (w *removedWatcher) run(ctx context.Context) {
	w.whileManager(ctx, "removed nodes", w.follow, nil)
}

// follow reports removed nodes until the stream of the swarm's changes breaks.
func (w *removedWatcher) follow(ctx context.Context, conn *grpc.ClientConn) error {
	var reported map[string]time.Time
	return onChanges(ctx, conn, "cluster", onCreate|onUpdate, func(ctl swarmapi.ControlClient) error {
		removed, err := removedNodes(ctx, ctl)
		if err != nil || maps.Equal(removed, reported) {
			return err
		}
		reported = maps.Clone(removed)
		w.whileMember(func() { w.cfg.Trust.NodesRemoved(removed) })
		return nil
	})
}

// removedNodes returns the nodes whose certificates the swarm has revoked.
func removedNodes(ctx context.Context, ctl swarmapi.ControlClient) (map[string]time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	resp, err := ctl.ListClusters(ctx, &swarmapi.ListClustersRequest{})
	if err != nil {
		return nil, err
	}
	out := make(map[string]time.Time)
	for _, cl := range resp.Clusters {
		for id, cert := range cl.BlacklistedCertificates {
			out[id] = time.Time{}
			if cert != nil && cert.Expiry != nil {
				if at, err := gogotypes.TimestampFromProto(cert.Expiry); err == nil {
					out[id] = at
				}
			}
		}
	}
	return out, nil
}
