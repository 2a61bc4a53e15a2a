package volumes

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/cluster/backup"
	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/model"
)

// restore makes a backup without some volumes, and restores it on a new machine for node a. The other nodes are down.
func (s *testSwarm) restore(lacking ...string) Placement { return s.restoreAs(down, lacking...) }

func (s *testSwarm) restoreAs(others swarmapi.NodeStatus_State, lacking ...string) (result Placement) {
	var snapshot *swarmapi.StoreSnapshot
	s.store.View(func(tx store.ReadTx) { snapshot, _ = s.store.Save(tx) })
	m, before := backup.Manifest{NodeID: "a", Hostname: "a"}, maps.Clone(s.rows)
	for _, at := range slices.SortedFunc(maps.Keys(before), func(a, b model.VolumeAt) int { return strings.Compare(a.NodeID, b.NodeID) }) {
		switch {
		case slices.Contains(lacking, at.Name):
		case at.NodeID == "a":
			m.Volumes = append(m.Volumes, at.Name)
		default:
			m.Copies = append(m.Copies, backup.Copy{NodeID: at.NodeID, Node: at.NodeID, Volume: at.Name, As: at.Name + ".in-" + at.NodeID})
		}
		if at.NodeID == "a" {
			s.erase(at)
		}
	}
	var own []string
	var copies []Copy
	isOutdated := Outdated(snapshot)
	for _, c := range m.Names(isOutdated, func(string) bool { return false }) {
		switch s.fill("a", c.As, before[model.VolumeAt{NodeID: c.NodeID, Name: c.Volume}]...); {
		case isOutdated(c.NodeID, c.Volume):
		case c.NodeID == "a":
			own = append(own, c.As)
		default:
			copies = append(copies, Copy{NodeID: c.NodeID, Volume: c.Volume, As: c.As, Created: time.Unix(0, 0)})
		}
	}
	result = Restore(snapshot, "a", own, copies)
	for _, n := range snapshot.Nodes {
		if n.ID != "a" {
			n.Status.State, n.Description.Engine.Labels[inspect.LabelRestored] = others, "true"
		}
	}
	s.stepDown()
	s.stepDown = nil
	if err := s.store.Restore(snapshot); err != nil {
		s.t.Fatal(err)
	}
	s.elect()
	s.settle()
	return result
}

// firstRows returns the first row that the task of each slot sees.
func (s *testSwarm) firstRows(service string) (rows []string) {
	for _, t := range s.current(service) {
		rows = append(rows, append(s.content(t.NodeID, spec.TaskVolumes(t)[0]), "")[0])
	}
	return rows
}

func TestCopyWaitsForTheRemovalOfItsNode(t *testing.T) {
	inSwarm(t, "a b", func(s *testSwarm) {
		s.deploy("db", withData, placed(0, "node.id==b", "node.id!=x"))
		rows := s.firstRows("db")
		if result := s.restore(); len(result.Waiting) > 0 || !slices.Equal(result.Constraints["db"], []string{"node.id==b"}) {
			t.Errorf("the restore says %+v", result)
		}
		s.deploy("db", placed(0))
		s.expect("db", "-", `"ovnd node rm --force b" starts the service with the backup of 1970-01-01`)
		s.setState("b", swarmapi.NodeStatus_UNKNOWN)
		s.expect("db", "-", "node rm --force b")
		s.changeNode("b", func(n *swarmapi.Node) { delete(n.Description.Engine.Labels, inspect.LabelRestored) })
		if s.expect("db", "-", "has not reported to the new leader"); strings.Contains(s.current("db")[0].Status.Err, "node rm") {
			t.Error("the task advises a removal after an election")
		}
		s.removeNode("b")
		if s.expect("db", "a"); !slices.Equal(s.firstRows("db"), rows) {
			t.Errorf("the task sees %v, want %v", s.firstRows("db"), rows)
		}
	})
}

func TestCopyYieldsToARejoinedNode(t *testing.T) {
	inSwarm(t, "a b", func(s *testSwarm) {
		s.deployOn("b", "db", withData)
		s.restore()
		s.join("b2")
		s.changeNode("b2", func(n *swarmapi.Node) { n.Description.Hostname = "b" })
		s.expect("db", "-", `"ovnd node update --label-add ovnd.volume.data b2"`)
		s.choose("b2", "data")
		s.expect("db", "b2")
		s.removeNode("b")
		s.deploy("db", restarted)
		s.expect("db", "b2")
	})
}

// Each member gets its own data back, on a node that can take it.
func TestRestoredCopiesGoToNewNodes(t *testing.T) {
	for name, volumes := range map[string]option{"own names": perSlot, "one name": withData} {
		t.Run(name, func(t *testing.T) {
			inSwarm(t, "a b c", func(s *testSwarm) {
				s.deploy("db", volumes, scale(3), placed(1))
				rows := s.firstRows("db")
				s.restore()
				s.removeNode("b")
				s.removeNode("c")
				s.expect("db", s.expectSpread("db", "- - a"), "waiting for a node that can take the task and its restored volume")
				s.join("d")
				s.join("e")
				if s.expect("db", s.expectSpread("db", "a d e")); !slices.Equal(s.firstRows("db"), rows) {
					t.Errorf("the slots see %v, want %v", s.firstRows("db"), rows)
				}
				if left := len(s.disks); left != 5 { // two are on the lost nodes
					t.Errorf("the nodes have the volumes %v", s.rows)
				}
			})
		})
	}
}

func TestRestoreChoosesTheCopyThatWasUsedLast(t *testing.T) {
	for _, replicas := range []uint64{0, 1} {
		inSwarm(t, "a b c", func(s *testSwarm) {
			s.deployOn("a", "db", withData)
			for _, next := range []string{"b", "c"} { // moved by hand
				last := s.places("db")[0]
				s.deploy("db", scale(0))
				s.fill(next, "data", "on "+next)
				s.choose(next, "data")
				s.changeNode(last, func(n *swarmapi.Node) { delete(n.Spec.Annotations.Labels, spec.LabelVolumePrefix+"data") })
				s.deploy("db", scale(1))
			}
			s.deploy("db", scale(replicas))
			s.restore()
			s.removeNode("b")
			s.removeNode("c")
			s.deploy("db", scale(1))
			if s.expect("db", "a"); s.firstRows("db")[0] != "on c" {
				t.Errorf("with %d replicas the task sees %v", replicas, s.content("a", "data"))
			}
		})
	}
}

func TestMissingDataIsAwaited(t *testing.T) {
	inSwarm(t, "a b c", func(s *testSwarm) {
		s.deployOn("a", "own", mounting("files"))
		s.deployOn("b", "db", withData)
		s.deployOn("c", "queue", mounting("jobs"))
		if result := s.restore("files", "data", "jobs"); !slices.Equal(result.Waiting, []string{"db", "own", "queue"}) {
			t.Errorf("the restore says %+v", result)
		}
		s.expect("own", "-", "waiting for volume files, which the restored backup lacks", "--label-add ovnd.volume.files")
		s.remove("own")
		s.deploy("own", mounting("files"))
		s.expect("own", "-", "which the restored backup lacks")
		s.choose("a", "files")
		s.expect("own", "a")

		s.expect("db", "-", "leaves the service waiting")
		s.removeNode("b")
		s.expect("db", "-", "which the restored backup lacks")
		if err := s.restoreVolume(MoveRequest{Volume: "data"}, "old"); err != nil {
			t.Fatal(err)
		}
		if s.expect("db", "a"); s.firstRows("db")[0] != "old" {
			t.Errorf("the task sees %v", s.content("a", "data"))
		}

		s.changeNode("c", func(n *swarmapi.Node) { n.Status.State, n.Description.Engine.Labels = up, nil })
		s.expect("queue", "c")
		s.removeNode("c")
		s.expect("queue", "a", "new, empty volume")
	})
}

func TestDeletedCopyIsForgotten(t *testing.T) {
	inSwarm(t, "a b", func(s *testSwarm) {
		s.deployOn("b", "db", withData)
		s.restore()
		s.erase(model.VolumeAt{NodeID: "a", Name: "data"})
		s.deploy("db", restarted)
		s.removeNode("b")
		s.expect("db", "a", "new, empty volume data")
	})
}

func TestBackupKnowsTheVolumesOfNodes(t *testing.T) {
	n := &swarmapi.Node{ID: "w", Description: &swarmapi.NodeDescription{Hostname: "w\x1b[2J", Platform: new(swarmapi.Platform)}}
	setLabel(n, spec.LabelVolumePrefix+"data", valueUsed)
	task := slotTask("task", "w", swarmapi.TaskStateRunning, swarmapi.TaskStateRunning)
	task.Spec.GetContainer().Mounts = []swarmapi.Mount{{Type: swarmapi.MountTypeVolume, Source: "logs-{{.Node.ID}}"}}
	if name, known := UniqueName([]*swarmapi.Node{n}, n), OnNode(n, []*swarmapi.Task{task}); name != "w" || !slices.Equal(known, []string{"data", "logs-w"}) {
		t.Errorf("node %q has %q", name, known)
	}
}

// The node is removed before it counts as down, and the manager has a copy of the same name for another service.
func TestRestoredSlotDoesNotTakeAnotherCopy(t *testing.T) {
	for _, keepsHistory := range []bool{true, false} {
		inSwarm(t, "a b", func(s *testSwarm) {
			s.deployOn("b", "db", withData)
			s.deploy("helper", withData, placed(0, "node.id==a"))
			old := s.current("db")[0].ID
			s.restoreAs(swarmapi.NodeStatus_UNKNOWN)
			if s.write(func(tx store.Tx) error {
				if keepsHistory {
					return errors.Join(store.DeleteNode(tx, "b"), s.runTasks(tx))
				}
				return errors.Join(store.DeleteNode(tx, "b"), store.DeleteTask(tx, old))
			}); s.places("db")[0] != "-" {
				t.Fatalf("the task runs with the rows %v", s.content("a", "data"))
			}
			s.join("c")
			if s.expect("db", "c"); s.firstRows("db")[0] != old {
				t.Errorf("the task sees %v", s.content("c", "data"))
			}
		})
	}
}
