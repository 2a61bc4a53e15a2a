package cluster

import (
	"strings"
	"testing"

	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// A running worker that is removed by force stops and says why. It joins again if told
// to, and otherwise does not create its own swarm.
func TestExpelled(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	m := startChild(t, testConfig(t, "127.0.0.2", testPort(t))).ready()
	m.must(request{Op: "create", Create: network.CreateRequest{Name: "net", Attachable: true}}, nil)
	cfg := m.join("127.0.0.3", swarm.NodeRoleWorker)
	w := startChild(t, cfg).ready()
	w.must(request{Op: "attach", Container: "c1", Target: "net"}, nil)
	m.remove("node-3")
	w.event("left")
	var info swarm.Info
	eventually.True(t, "the worker knows", func() bool {
		w.must(request{Op: "info"}, &info)
		return info.LocalNodeState == swarm.LocalNodeStateError && strings.Contains(info.Error, "was removed from its swarm")
	})
	// It reports the removal at once, but forgets its attachments only when SwarmKit has stopped.
	eventually.True(t, "the worker has no attachments", func() bool {
		var atts []model.Attachment
		w.must(request{Op: "attachments"}, &atts)
		return len(atts) == 0
	})
	w.stop()
	if err := w.restarted().exited(); !strings.Contains(err, "was removed from its swarm") || !strings.Contains(err, startFile) {
		t.Errorf("started again: %q", err)
	}
	w = startChild(t, cfg).ready()
	w.must(request{Op: "attach", Container: "c1", Target: "net"}, nil)

	// It is removed while it is down.
	w.kill()
	m.remove("node-3")
	w = startChild(t, cfg).ready()
	w.must(request{Op: "attach", Container: "c1", Target: "net"}, nil)
	w.kill()
	m.remove("node-3")
	if err := w.restarted().exited(); !strings.Contains(err, "was removed from its swarm") {
		t.Errorf("removed while it was down: %q", err)
	}

	// Like Docker's nodes, it must leave before it can join again.
	w = startChild(t, cfg).ready()
	m.remove("node-3")
	w.event("left")
	eventually.True(t, "it leaves", func() bool { return w.call(request{Op: "leave"}, nil) == "" })
	w.must(request{Op: "join", Join: swarm.JoinRequest{RemoteAddrs: []string{cfg.JoinAddr}, JoinToken: cfg.JoinToken}}, nil)
}

// An ephemeral node that was removed ends, so that its user can start another.
func TestEphemeralExpelled(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	m := startChild(t, testConfig(t, "127.0.0.2", testPort(t))).ready()
	cfg := m.join("127.0.0.3", swarm.NodeRoleWorker)
	cfg.Labels = map[string]string{LabelEphemeral: "true"}
	w := startChild(t, cfg).ready()
	m.remove("node-3")
	if err := w.exited(); !strings.Contains(err, "was removed from its swarm") {
		t.Errorf("%q", err)
	}
}

// remove removes a node by force.
func (c *child) remove(name string) {
	c.t.Helper()
	c.must(request{Op: "rmnode", Target: name, Force: true}, nil)
}
