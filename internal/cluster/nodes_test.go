package cluster

import (
	"strings"
	"testing"

	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A manager's machine was installed again, and has joined under its old name and address.
func TestLostManagerBesideItsReplacement(t *testing.T) {
	t.Parallel()
	leader, _ := twoManagers(t)
	lost := startChild(t, leader.join("127.0.0.4", swarm.NodeRoleManager)).ready()
	leader.awaitManagers(3)
	var former, next swarm.Node
	leader.must(request{Op: "node", Target: lost.name}, &former)
	lost.kill()
	replacement := startChild(t, leader.join("127.0.0.4", swarm.NodeRoleManager)).ready()
	leader.awaitManagers(4)
	var info swarm.Info
	replacement.must(request{Op: "info"}, &info)

	for _, req := range []request{{Op: "node"}, {Op: "role", Role: swarm.NodeRoleWorker}, {Op: "rmnode", Force: true}} {
		req.Target = lost.name
		eventually.True(t, req.Op+" refuses the name, with both IDs", func() bool {
			err := leader.call(req, nil)
			return strings.Contains(err, former.ID+" (") && strings.Contains(err, info.NodeID+" (ready, manager)")
		})
	}
	eventually.True(t, "the lost manager is unreachable", func() bool { // each write sends a message to both
		replacement.must(request{Op: "create", Create: network.CreateRequest{Name: "net"}}, nil)
		replacement.must(request{Op: "rm", Target: "net"}, nil)
		leader.must(request{Op: "node", Target: former.ID}, &former)
		return former.ManagerStatus.Reachability == swarm.ReachabilityUnreachable
	})

	leader.must(request{Op: "role", Target: former.ID, Role: swarm.NodeRoleWorker}, nil)
	leader.must(request{Op: "rmnode", Target: former.ID, Force: true}, nil)
	replacement.must(request{Op: "node", Target: lost.name}, &next)
	if next.ID != info.NodeID || next.ManagerStatus == nil || next.ManagerStatus.Reachability != swarm.ReachabilityReachable {
		t.Errorf("the replacement is %+v", next)
	}
}
