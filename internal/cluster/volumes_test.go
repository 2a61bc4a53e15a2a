package cluster

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/mount"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func pinnedService(name, volume string, replicas uint64) swarm.ServiceSpec {
	s := testService(name, "sleep@sha256:"+strings.Repeat("0", 64), replicas) // only images have volumes
	s.Labels = map[string]string{label.Volumes.Key: label.VolumesPin}
	s.TaskTemplate.ContainerSpec.Mounts = []mount.Mount{{Type: mount.TypeVolume, Source: volume, Target: "/data"}}
	return s
}

// nodesBySlot waits until n tasks of a service run with a value of ForceUpdate, and returns their nodes.
func (c *child) nodesBySlot(serviceID string, n int, forced uint64) map[int]string {
	c.t.Helper()
	nodes := make(map[int]string)
	for _, t := range c.awaitTasks("running", serviceID, n, func(t swarm.Task) bool { return running(t) && t.Spec.ForceUpdate == forced }) {
		nodes[t.Slot] = t.NodeID
		if t.Status.Err != "" {
			c.t.Errorf("the task of slot %d says %q", t.Slot, t.Status.Err)
		}
	}
	return nodes
}

// setAvailability repeats the change if the leader has just labelled the node.
func (c *child) setAvailability(node, availability string) {
	c.t.Helper()
	eventually.True(c.t, availability, func() bool { return c.call(request{Op: "availability", Target: node, Data: availability}, nil) == "" })
}

func (c *child) awaitWaiting(serviceID string, n int, text string) {
	c.t.Helper()
	c.awaitTasks(text, serviceID, n, func(t swarm.Task) bool {
		return t.DesiredState == swarm.TaskStateRunning && strings.Contains(t.Status.Err, text)
	})
}

// Each slot stays with its own volume through updates, a drain, a restart of the leader, and
// the service's removal.
func TestPinnedSlots(t *testing.T) {
	m := taskNode(t)
	startChild(t, m.join("127.0.0.3", swarm.NodeRoleWorker)).ready()
	service := pinnedService("db", "data-{{.Task.Slot}}", 4)
	id := m.create(service)
	homes := m.nodesBySlot(id, 4, 0)
	if nodes := slices.Compact(slices.Sorted(maps.Values(homes))); len(nodes) != 2 {
		t.Fatalf("the tasks are not spread: %v", homes)
	}
	expectHome := func(when string, forced uint64) {
		t.Helper()
		if got := m.nodesBySlot(id, 4, forced); !maps.Equal(got, homes) {
			t.Fatalf("%s the slots are on %v, want %v", when, got, homes)
		}
	}

	m.setAvailability("node-3", "drain")
	m.awaitWaiting(id, 2, "waiting for node node-3, which has volume data-")
	m.stop()
	m = m.restarted().ready()
	service.TaskTemplate.ForceUpdate, service.UpdateConfig.Parallelism = 1, 0
	eventually.True(t, "the update", func() bool { return m.call(request{Op: "update", Target: id, Service: service}, nil) == "" })
	m.nodesBySlot(id, 2, 1)
	m.awaitWaiting(id, 2, "waiting for node node-3")
	m.setAvailability("node-3", "active")
	expectHome("after a drain", 1)

	m.must(request{Op: "rmservice", Target: id}, nil)
	id = m.create(service)
	expectHome("in a new service", 1)
}

// Tasks that share a volume run on one node, and only force removes that node.
func TestPinnedSharedVolume(t *testing.T) {
	m := taskNode(t)
	w := startChild(t, m.join("127.0.0.3", swarm.NodeRoleWorker)).ready()
	m.must(request{Op: "create", Create: network.CreateRequest{Name: "net"}}, nil)
	m.setAvailability("node-2", "pause")
	service := pinnedService("app", "data", 1)
	service.TaskTemplate.Networks = []swarm.NetworkAttachmentConfig{{Target: "net"}}
	app := m.create(service)
	home := m.nodesBySlot(app, 1, 0)[1]
	m.setAvailability("node-2", "active")
	for slot, node := range m.nodesBySlot(m.create(pinnedService("dump", "data", 2)), 2, 0) {
		if node != home {
			t.Errorf("slot %d of another service with the volume runs on %s, want %s", slot, node, home)
		}
	}
	if nodes := m.nodesBySlot(m.create(pinnedService("new", "other", 3)), 3, 0); nodes[1] != nodes[2] || nodes[1] != nodes[3] {
		t.Errorf("tasks that start together with one volume run on %v", nodes)
	}

	m.setAvailability("node-3", "drain")
	m.awaitWaiting(app, 1, "its availability is drain")
	w.kill()
	if err := m.call(request{Op: "rmnode", Target: "node-3"}, nil); !strings.Contains(err, "node node-3 has volume") {
		t.Errorf("node rm: %q", err)
	}
	m.remove("node-3")
	m.awaitTasks("a task on an empty volume", app, 1, func(t swarm.Task) bool {
		return running(t) && strings.HasPrefix(t.Status.Err, "new, empty volume data") && strings.Contains(t.Status.Err, "node node-3")
	})
}

func TestAttachWithoutTasks(t *testing.T) {
	t.Parallel()
	m := startChild(t, testConfig(t, "127.0.0.2", testPort(t))).ready()
	m.must(request{Op: "create", Create: network.CreateRequest{Name: "net", Attachable: true}}, nil)
	for _, availability := range []string{"pause", "drain"} {
		m.setAvailability("node-2", availability)
		m.must(request{Op: "attach", Container: availability, Target: "net"}, nil)
	}
	var atts []model.Attachment
	if m.must(request{Op: "attachments"}, &atts); len(atts) != 2 {
		t.Errorf("attachments: %+v, want two", atts)
	}
}
