package cluster

import (
	"context"
	"time"

	gogotypes "github.com/gogo/protobuf/types"
	"github.com/moby/moby/api/types/swarm"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc"
)

// singleHeartbeat is the heartbeat period while a swarm has one node. Nobody would notice its
// death, but a process that was suspended for three periods finds its own heartbeats missing when
// it continues, and SwarmKit would replace all tasks. It is short enough for a second node that
// takes it over because it joins faster than the period changes back.
const singleHeartbeat = 2 * time.Minute

// A heartbeatWatcher adapts the heartbeat period to the number of nodes. It leaves a period that
// the user has chosen.
type heartbeatWatcher struct{ *swarmAPI }

// run adapts the period while this node is a manager, until ctx ends.
func (w *heartbeatWatcher) run(ctx context.Context) {
	w.whileManager(ctx, "heartbeat period", w.follow, nil)
}

// follow adapts the period until an error.
func (w *heartbeatWatcher) follow(ctx context.Context, conn *grpc.ClientConn) error {
	return onChanges(ctx, conn, watch{kind: "node", actions: onCreate | onRemove}, func(ctl swarmapi.ControlClient) (err error) {
		for range 5 { // another change of the settings may come between
			if err = w.adapt(ctx, ctl); err == nil {
				break
			}
		}
		return err
	})
}

func (w *heartbeatWatcher) adapt(ctx context.Context, ctl swarmapi.ControlClient) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	nodes, err := ctl.ListNodes(ctx, &swarmapi.ListNodesRequest{})
	if err != nil {
		return err
	}
	cl, err := waitSwarm(ctx, ctl)
	if err != nil {
		return err
	}
	period, err := gogotypes.DurationFromProto(cl.Spec.Dispatcher.HeartbeatPeriod)
	if err != nil {
		return err
	}
	from, to := singleHeartbeat, heartbeatPeriod
	if len(nodes.Nodes) < 2 {
		from, to = to, from
	}
	if period != from {
		return nil
	}
	return w.applySpec(ctx, swarm.Spec{Dispatcher: swarm.DispatcherConfig{HeartbeatPeriod: to}})
}
