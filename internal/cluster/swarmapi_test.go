package cluster

import (
	"context"
	"testing"
	"time"

	"github.com/moby/moby/api/types/swarm"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

// A busyLeader changes the cluster object right after it was read for the first time.
type busyLeader struct {
	swarmapi.ControlClient

	cluster swarmapi.Cluster
}

func (l *busyLeader) ListClusters(context.Context, *swarmapi.ListClustersRequest, ...grpc.CallOption) (*swarmapi.ListClustersResponse, error) {
	read := l.cluster.Copy()
	l.cluster.Meta.Version.Index = 1
	return &swarmapi.ListClustersResponse{Clusters: []*swarmapi.Cluster{read}}, nil
}

func (l *busyLeader) UpdateCluster(_ context.Context, req *swarmapi.UpdateClusterRequest, _ ...grpc.CallOption) (*swarmapi.UpdateClusterResponse, error) {
	if req.ClusterVersion.Index != l.cluster.Meta.Version.Index {
		return nil, status.Convert(store.ErrSequenceConflict).Err()
	}
	l.cluster.Spec = *req.Spec
	return &swarmapi.UpdateClusterResponse{Cluster: &l.cluster}, nil
}

func TestInitWhileLeaderWritesKeys(t *testing.T) {
	var leader busyLeader
	spec := swarm.Spec{Dispatcher: swarm.DispatcherConfig{HeartbeatPeriod: 7 * time.Second}}
	if _, err := new(localNode).mergeSpec(t.Context(), &leader, spec); err != nil {
		t.Fatal(err)
	}
	if got := leader.cluster.Spec.Dispatcher.HeartbeatPeriod; got.GetSeconds() != 7 {
		t.Errorf("the heartbeat period is %v, want 7 s", got)
	}
}
