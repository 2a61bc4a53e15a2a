package volumes

import (
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/model"
)

func TestMoveTakesTasksAndTheirVolumesAlong(t *testing.T) {
	inSwarm(t, "a b c", func(s *testSwarm) {
		s.deployOn("a", "db", mounting("data", "wal"), scale(2))
		s.deploy("viewer", mounting("wal:ro"))
		s.deployOn("a", "other", mounting("other"))
		s.fill("a", "image-volume", "row").Labels = map[string]string{model.LabelSlotVolume: "db.1"}
		other := s.current("other")[0].ID
		s.move("data", "b")
		s.expect("db", "b b")
		s.expect("viewer", "b")
		for _, volume := range []string{"data", "wal", "image-volume"} {
			if nodes := s.nodesWith(volume); nodes != "b" {
				t.Errorf("volume %s is on %q", volume, nodes)
			}
		}
		if rows := s.content("b", "data"); len(rows) != 4 || s.current("other")[0].ID != other {
			t.Errorf("the volume has the rows %v, and the other service the task %v", rows, s.current("other"))
		}
		if m, err := s.request(MoveRequest{Volume: "data", To: "b"}, PlanMove); m != nil || err != nil {
			t.Errorf("the repeated command: %v, %v", m, err)
		}
		s.deploy("db", restarted)
		s.expect("db", "b b")

		s.deploy("db", scale(0))
		s.move("wal", "c")
		if nodes := s.nodesWith("data") + s.nodesWith("image-volume"); nodes != "cc" {
			t.Errorf("the other volumes of a service without tasks are on %q", nodes)
		}
	})
}

func TestMoveIsRefused(t *testing.T) {
	inSwarm(t, "a b c d", func(s *testSwarm) {
		s.join("e", inspect.LabelEphemeral)
		s.deploy("db", withData, placed(0, "node.id!=b", "node.id!=c", "node.id!=d"))
		s.deploy("pair", mounting("pair"), scale(2), placed(1, "node.id!=c", "node.id!=d"))
		s.deploy("member", perSlot, scale(2), placed(1, "node.id!=c", "node.id!=d"))
		s.fill("a", "taken", "row")
		s.fill("b", "taken", "row")
		s.fill("a", "mounted").Users = []string{"box"}
		s.fill("d", "lost", "row")
		s.choose("d", "lost")
		s.setState("d", down)
		for want, req := range map[string]MoveRequest{
			"no such volume":                      {Volume: "none", To: "b"},
			"--constraint-rm 'node.id!=b' db":     {Volume: "data", To: "b"},
			"is ephemeral":                        {Volume: "data", To: "e"},
			"cannot take the volume: it is down":  {Volume: "data", To: "d"},
			"nodes a, b each have a volume pair":  {Volume: "pair", To: "c"},
			"node b has a volume taken already":   {Volume: "taken", From: "a", To: "b"},
			"mounted by box":                      {Volume: "mounted", To: "b"},
			"is on node d, but it is down":        {Volume: "lost", To: "b"},
			"as --replicas-max-per-node allows: ": {Volume: "db-1", To: s.places("member")[1]},
		} {
			if _, err := s.request(req, PlanMove); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%+v: %v, want %q", req, err, want)
			}
		}
	})
}

// Whatever fails in the middle of a move, the slot runs again with every row, and a repetition gets it to the target.
func TestInterruptedMoves(t *testing.T) {
	for seed := range uint64(40) {
		inSwarm(t, "a b c", func(s *testSwarm) {
			random := rand.New(rand.NewPCG(seed, 0))
			s.deployOn("b", "db", mounting("data", "wal"))
			var calls atomic.Int64
			book, at := s.content("b", "data"), 1+random.Int64N(12)
			reached := make(chan struct{}, 1)
			s.fault = func() error {
				if calls.Add(1) != at {
					return nil
				}
				reached <- struct{}{}
				time.Sleep(3 * time.Second)
				return errors.New("the connection has ended")
			}
			m, _ := s.request(MoveRequest{Volume: "data", To: "c"}, PlanMove)
			if err := s.store.Update(m.create); err != nil {
				t.Fatal(err)
			}
			for len(reached) == 0 {
				s.round()
			}
			if victim := []string{"", "b", "c"}[random.IntN(3)]; victim == "" {
				s.elect()
			} else {
				s.setState(victim, down)
				s.elect()
				s.setState(victim, up)
				for _, t := range s.current("db") { // the node has lost its tasks
					s.write(func(tx store.Tx) error { return replaceTask(tx, t.ID) })
				}
			}
			s.settle()
			if m, _ = s.request(MoveRequest{Volume: "data", To: "c"}, PlanMove); m != nil {
				s.expect("db", "b")
				book = s.content("b", "data")
				s.write(m.create)
			}
			s.expect("db", "c")
			if rows := s.content("c", "data"); len(rows) <= len(book) || !slices.Equal(rows[:len(book)], book) || s.nodesWith("data")+s.nodesWith("wal") != "cc" {
				t.Errorf("seed %d: the rows are %v, and were %v. The volumes are on %q and %q", seed, rows, book, s.nodesWith("data"), s.nodesWith("wal"))
			}
		})
	}
}

func TestRestoreOfOneVolume(t *testing.T) {
	inSwarm(t, "a b c", func(s *testSwarm) {
		s.deployOn("b", "db", withData)
		for _, to := range []string{"", "b", "c"} {
			if err := s.restoreVolume(MoveRequest{Volume: "data", To: to}, "old"); err == nil || !strings.Contains(err.Error(), "--replace") {
				t.Fatalf("a restore to node %q without --replace: %v", to, err)
			}
		}
		if err := s.restoreVolume(MoveRequest{Volume: "data", Replace: true}, "old"); err != nil {
			t.Fatal(err)
		}
		s.expect("db", "b")
		if rows := s.content("b", "data"); len(rows) != 2 || rows[0] != "old" {
			t.Fatalf("after --replace: %v", rows)
		}

		s.deploy("db", mounting("wal"))
		stale := s.current("db")[0].ID
		s.setState("b", down)
		for _, volume := range []string{"data", "wal"} {
			s.expect("db", "-", "waiting for node b")
			if err := s.restoreVolume(MoveRequest{Volume: volume, To: "c"}, "old"); err != nil {
				t.Fatal(err)
			}
		}
		s.expect("db", "c")
		s.store.View(func(tx store.ReadTx) {
			if MayResume(tx, store.GetTask(tx, stale)) {
				t.Error("the task of the lost node may resume")
			}
		})
		s.setState("b", swarmapi.NodeStatus_READY)
		s.remove("db")
		s.deploy("db", withData)
		s.expect("db", "c")
	})
}

func TestOriginalStaysIfTheTargetIsLost(t *testing.T) {
	inSwarm(t, "a b c", func(s *testSwarm) {
		s.deployOn("b", "db", withData)
		calls := 0
		s.fault = func() error {
			if calls++; calls > 4 { // after Finish and Commit
				return errors.New("it does not answer")
			}
			return nil
		}
		s.move("data", "c")
		s.expect("db", "c")
		s.setState("c", down)
		s.fault = nil
		s.settle()
		s.removeNode("c")
		s.expect("db", "b", "volume data")
		if rows := s.content("b", "data"); len(rows) != 2 {
			t.Errorf("the task has the rows %v", rows)
		}
	})
}
