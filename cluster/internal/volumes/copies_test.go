package volumes

import (
	"slices"
	"strings"
	"testing"
	"time"

	gogotypes "github.com/gogo/protobuf/types"
	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/cluster/internal/inspect"
	"github.com/ovnd/ovnd/cluster/spec"
)

// A restoredSwarm has the manager m, the worker w, and the service db, whose task has run on w with the
// volume data.
type restoredSwarm struct {
	*swarmapi.StoreSnapshot
	t         *testing.T
	placement Placement
	deleted   bool // the manager's copy
}

func namedNode(id, hostname string, state swarmapi.NodeStatus_State) *swarmapi.Node {
	return &swarmapi.Node{ID: id, Description: &swarmapi.NodeDescription{Hostname: hostname, Platform: &swarmapi.Platform{}}, Status: swarmapi.NodeStatus{State: state}}
}

// restoreWith restores the swarm with a copy of the volume under the name as.
func restoreWith(t *testing.T, as string, constraints ...string) *restoredSwarm {
	service := &swarmapi.Service{ID: "db", Spec: swarmapi.ServiceSpec{Annotations: swarmapi.Annotations{Name: "db"}}}
	service.Spec.Task.Placement = &swarmapi.Placement{Constraints: constraints}
	service.Spec.Task.Runtime = &swarmapi.TaskSpec_Container{Container: &swarmapi.ContainerSpec{Mounts: []swarmapi.Mount{{Type: swarmapi.MountTypeVolume, Source: "data"}}}}
	s := &restoredSwarm{t: t, StoreSnapshot: &swarmapi.StoreSnapshot{
		Nodes:    []*swarmapi.Node{namedNode("m", "m", swarmapi.NodeStatus_READY), namedNode("w", "w", swarmapi.NodeStatus_DOWN)},
		Services: []*swarmapi.Service{service},
	}}
	s.Nodes[0].Role = swarmapi.NodeRoleManager
	ran := s.addTask()
	ran.NodeID, ran.DesiredState, ran.Status.State = "w", swarmapi.TaskStateShutdown, swarmapi.TaskStateRunning
	for _, n := range s.Nodes { // the manager had the volume once, or has one of that name
		setLabel(&n.Spec.Annotations, spec.LabelVolumePrefix+"data", automatic)
	}
	s.placement = Restore(s.StoreSnapshot, "m", nil, []Copy{{NodeID: "w", Volume: "data", As: as, Created: time.Unix(0, 0)}})
	return s
}

func (s *restoredSwarm) addTask() *swarmapi.Task {
	service := s.Services[0].Spec.Copy()
	task := &swarmapi.Task{ServiceID: "db", Slot: 1, Spec: service.Task, ServiceAnnotations: service.Annotations, DesiredState: swarmapi.TaskStateRunning}
	task.Meta.CreatedAt = &gogotypes.Timestamp{Seconds: int64(len(s.Tasks))}
	s.Tasks = append(s.Tasks, task)
	return task
}

// expect places a new task, and checks its node and why it waits.
func (s *restoredSwarm) expect(node, wait string) *swarmapi.Task {
	s.t.Helper()
	s.Tasks = s.Tasks[:1]
	task := s.addTask()
	plan := &volumePlan{nodes: s.Nodes, tasks: s.Tasks, policies: map[string]string{"db": spec.VolumesPin}}
	plan.isDeleted = func(string, string) bool { return s.deleted }
	if plan.decide(); task.NodeID != node || !strings.Contains(task.Status.Err, wait) {
		s.t.Fatalf("the task goes to %q and says %q, want %q and %q", task.NodeID, task.Status.Err, node, wait)
	}
	return task
}

func (s *restoredSwarm) spares() []Copy {
	return Spares(s.Nodes[0], s.Tasks)
}

func TestCopyWaitsForTheRemovalOfItsNode(t *testing.T) {
	s := restoreWith(t, "data")
	if !slices.Equal(s.placement.Pinned, []string{"db"}) || len(s.placement.Constraints) > 0 {
		t.Errorf("placement: %+v", s.placement)
	}
	s.expect("", `"ovnd node rm --force w" starts the service on node m, with the backup of 1970-01-01`)
	s.Nodes[1].Status.State = swarmapi.NodeStatus_READY
	if s.expect("w", ""); len(s.spares()) != 1 {
		t.Errorf("spares while the worker lives: %v", s.spares())
	}

	s.Nodes = s.Nodes[:1]
	task := s.expect("m", "")
	task.Status.State = swarmapi.TaskStateRunning
	if _, notice := movedFrom(task); notice != "" || len(s.spares()) > 0 {
		t.Errorf("the task says %q, and the spares are %v", notice, s.spares())
	}
}

func TestNoRemovalIsAdvisedAfterAnElection(t *testing.T) {
	s := restoreWith(t, "data")
	s.Nodes[1].Status.State = swarmapi.NodeStatus_UNKNOWN
	if task := s.expect("", "has not reported to the new leader"); strings.Contains(task.Status.Err, "node rm") {
		t.Errorf("the task says %q", task.Status.Err)
	}
	s.Nodes[1].Description.Engine = &swarmapi.EngineDescription{Labels: map[string]string{inspect.LabelRestored: "true"}}
	s.expect("", "node rm --force w")
}

func TestCopyYieldsToARejoinedNode(t *testing.T) {
	s := restoreWith(t, "data")
	again := namedNode("w2", "w", swarmapi.NodeStatus_READY)
	s.Nodes = append(s.Nodes, again)
	s.expect("", `"ovnd node update --label-add ovnd.volume.data w2"`)
	setLabel(&again.Spec.Annotations, spec.LabelVolumePrefix+"data", "")
	s.expect("w2", "")
	s.Nodes = slices.Delete(s.Nodes, 1, 2)
	s.expect("w2", "")
}

func TestRenamedCopyIsTheUsersChoice(t *testing.T) {
	s := restoreWith(t, "data.w")
	s.expect("", "lets you choose among the copies")
	s.Nodes = s.Nodes[:1]
	s.expect("", "the copy from a removed node is now volume data.w on node m")
	mount := &s.Services[0].Spec.Task.GetContainer().Mounts[0]
	mount.Source = "data.w"
	s.expect("m", "")
	mount.Source = "data"
	setLabel(&s.Nodes[0].Spec.Annotations, spec.LabelVolumePrefix+"data", "")
	s.expect("m", "")
}

func TestDeletedCopyIsForgotten(t *testing.T) {
	s := restoreWith(t, "data")
	s.Nodes, s.deleted = s.Nodes[:1], true
	task := s.expect("", "")
	task.NodeID, task.Status.State = "m", swarmapi.TaskStateRunning
	if _, notice := movedFrom(task); !strings.HasPrefix(notice, "new, empty volume data") {
		t.Errorf("the task says %q", notice)
	}
}

func TestConstraintsAgainstACopy(t *testing.T) {
	s := restoreWith(t, "data", "node.hostname == w", "node.hostname != x", "node.role == manager")
	if got := s.placement.Constraints["db"]; !slices.Equal(got, []string{"node.hostname == w"}) {
		t.Errorf("constraints to remove: %q", got)
	}
}

func TestBackupKnowsTheVolumesOfNodes(t *testing.T) {
	s := restoreWith(t, "data")
	s.Nodes[1].Description.Hostname = "w\x1b[2J"
	s.Tasks[0].Spec.GetContainer().Mounts[0].Source = "logs-{{.Node.ID}}"
	if name, known := UniqueName(s.Nodes, s.Nodes[1]), OnNode(s.Nodes[1], s.Tasks); name != "w" || !slices.Equal(known, []string{"data", "logs-w"}) {
		t.Errorf("node %q has %q", name, known)
	}
}
