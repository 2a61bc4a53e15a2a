package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/cluster/convert"
	"github.com/moby/moby/v2/daemon/server/swarmbackend"
	"github.com/moby/moby/v2/errdefs"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/internal/backoff"
)

// swarmAPI describes and changes the swarm as a whole.
type swarmAPI struct{ *localNode }

// applySpec changes the settings that spec has, and keeps those that are zero in it.
func (a *swarmAPI) applySpec(ctx context.Context, spec swarm.Spec) error {
	_, err := onManager(ctx, a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (*swarmapi.UpdateClusterResponse, error) {
		return a.mergeSpec(ctx, ctl, spec)
	})
	if err != nil {
		return fmt.Errorf("error updating cluster settings: %w", err)
	}
	return nil
}

// mergeSpec tries again after a conflict, since a new leader writes its keys to the same object.
func (l *localNode) mergeSpec(ctx context.Context, ctl swarmapi.ControlClient, spec swarm.Spec) (*swarmapi.UpdateClusterResponse, error) {
	for {
		cl, err := waitSwarm(ctx, ctl)
		if err != nil {
			return nil, err
		}
		merged, err := convert.MergeSwarmSpecToGRPC(spec, cl.Spec)
		if err != nil {
			return nil, errdefs.InvalidParameter(err)
		}
		// Docker's merge copies these two even if they are zero, which would end autolock and rotate the CA.
		merged.EncryptionConfig.AutoLockManagers = spec.EncryptionConfig.AutoLockManagers || cl.Spec.EncryptionConfig.AutoLockManagers
		merged.CAConfig.ForceRotate = cmp.Or(spec.CAConfig.ForceRotate, cl.Spec.CAConfig.ForceRotate)
		resp, err := l.updateCluster(ctx, ctl, cl, &swarmapi.UpdateClusterRequest{
			ClusterID:      cl.ID,
			ClusterVersion: &cl.Meta.Version,
			Spec:           &merged,
		})
		if !isOutOfSequence(err) {
			return resp, err
		}
	}
}

// isOutOfSequence reports whether an update failed because its object has changed since it was read.
func isOutOfSequence(err error) bool {
	return status.Convert(err).Message() == store.ErrSequenceConflict.Error()
}

// waitSwarm waits for the swarm's cluster object. A new manager writes it shortly after
// its API answers.
func waitSwarm(ctx context.Context, ctl swarmapi.ControlClient) (*swarmapi.Cluster, error) {
	for {
		cl, err := getSwarm(ctx, ctl)
		if err == nil || !errors.Is(err, errNoSwarm) {
			return cl, err
		}
		if !backoff.Sleep(ctx, 20*time.Millisecond) {
			return nil, ctx.Err()
		}
	}
}

func getSwarm(ctx context.Context, ctl swarmapi.ControlClient) (*swarmapi.Cluster, error) {
	resp, err := ctl.ListClusters(ctx, &swarmapi.ListClustersRequest{})
	if err != nil {
		return nil, err
	}
	if len(resp.Clusters) == 0 {
		return nil, errNoSwarm
	}
	return resp.Clusters[0], nil
}

// Inspect returns the swarm's description, with its join tokens.
func (a *swarmAPI) Inspect() (swarm.Swarm, error) {
	return onManager(context.Background(), a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (swarm.Swarm, error) {
		cl, err := getSwarm(ctx, ctl)
		if err != nil {
			return swarm.Swarm{}, err
		}
		return convert.SwarmFromGRPC(*cl), nil
	})
}

// Update changes the swarm's settings and rotates the tokens and keys that flags
// select. version is the version of the settings that the caller read.
func (a *swarmAPI) Update(version uint64, spec swarm.Spec, flags swarmbackend.UpdateFlags) error {
	if spec.Name == "" {
		spec.Name = "default"
	} else if spec.Name != "default" {
		return invalid(`swarm spec must be named "default"`)
	}
	if err := checkHeartbeat(&spec); err != nil {
		return err
	}
	s, err := convert.SwarmSpecToGRPC(spec)
	if err != nil {
		return errdefs.InvalidParameter(err)
	}
	_, err = onManager(context.Background(), a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (*swarmapi.UpdateClusterResponse, error) {
		cl, err := getSwarm(ctx, ctl)
		if err != nil {
			return nil, err
		}
		return a.updateCluster(ctx, ctl, cl, &swarmapi.UpdateClusterRequest{
			ClusterID:      cl.ID,
			Spec:           &s,
			ClusterVersion: &swarmapi.Version{Index: version},
			Rotation: swarmapi.KeyRotation{
				WorkerJoinToken:  flags.RotateWorkerToken,
				ManagerJoinToken: flags.RotateManagerToken,
				ManagerUnlockKey: flags.RotateManagerUnlockKey,
			},
		})
	})
	return err
}

// Info returns the swarm section of `docker info`.
func (a *swarmAPI) Info(ctx context.Context) swarm.Info {
	r, _ := a.current()
	st := r.snapshot()
	info := swarm.Info{LocalNodeState: localState(r, st), NodeID: r.nodeID()}
	if st.err != nil {
		info.Error = st.err.Error()
	}
	if r == nil {
		return info
	}
	info.NodeAddr = st.config.AdvertiseAddr.Addr().String()
	if st.node != nil {
		for _, p := range st.node.Remotes() {
			info.RemoteManagers = append(info.RemoteManagers, swarm.Peer{NodeID: p.NodeID, Addr: p.Addr})
		}
		slices.SortFunc(info.RemoteManagers, func(a, b swarm.Peer) int {
			return addrPort(a.Addr).Compare(addrPort(b.Addr))
		})
	}
	if err := a.RaftError(); err != nil {
		info.Error = err.Error()
	} else if st.control != nil {
		info.ControlAvailable = true
		explainLeader := a.leaderExplainer(ctx)
		err := explainLeader(addManagerInfo(ctx, st.control, &info))
		if errors.Is(err, errElection) {
			r.update(blameElection)
		}
		if status.Code(err) == codes.DeadlineExceeded {
			err = errNoLeader
		}
		r.setLeaderless(err != nil && strings.Contains(err.Error(), errNoLeader.Error()))
		if err != nil {
			info.Error = status.Convert(err).Message()
		}
	}
	return info
}

// infoTimeout limits the requests of Info to the managers. Without a leader none
// answers, and the result says so.
const infoTimeout = 2 * time.Second

func addManagerInfo(ctx context.Context, ctl swarmapi.ControlClient, info *swarm.Info) error {
	ctx, cancel := context.WithTimeout(ctx, infoTimeout)
	defer cancel()
	cl, err := getSwarm(ctx, ctl)
	if err != nil {
		return err
	}
	sw := convert.SwarmFromGRPC(*cl)
	info.Cluster = &sw.ClusterInfo
	resp, err := ctl.ListNodes(ctx, &swarmapi.ListNodesRequest{})
	if err != nil {
		return err
	}
	info.Nodes = len(resp.Nodes)
	for _, n := range resp.Nodes {
		if n.ManagerStatus != nil {
			info.Managers++
		}
	}
	if info.Managers == 2 {
		info.Warnings = append(info.Warnings, `WARNING: Running Swarm in a two-manager configuration. This configuration provides
         no fault tolerance, and poses a high risk to lose control over the cluster.
         Refer to https://docs.docker.com/engine/swarm/admin_guide/ to configure the
         Swarm for fault-tolerance.`)
	}
	return nil
}

func localState(r *runner, st runnerState) swarm.LocalNodeState {
	switch {
	case r == nil:
		return swarm.LocalNodeStateInactive
	case errors.Is(st.err, errSwarmLocked):
		return swarm.LocalNodeStateLocked
	case st.err != nil:
		return swarm.LocalNodeStateError
	case !st.ready:
		return swarm.LocalNodeStatePending
	}
	return swarm.LocalNodeStateActive
}

// Status returns this node's state for the API's headers: inactive, pending,
// active/manager, active/worker, error or locked.
func (a *swarmAPI) Status() string {
	r, _ := a.current()
	st := r.snapshot()
	state := localState(r, st)
	switch {
	case state != swarm.LocalNodeStateActive:
		return string(state)
	case st.node != nil && st.node.Manager() != nil:
		return string(state) + "/manager"
	}
	return string(state) + "/worker"
}

func addrPort(s string) netip.AddrPort {
	ap, _ := netip.ParseAddrPort(s)
	return ap
}
