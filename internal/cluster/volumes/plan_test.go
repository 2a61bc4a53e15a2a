package volumes

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/cluster/inspect"
	"github.com/ovnd/ovnd/internal/cluster/spec"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/claimtest"
)

const (
	up, down      = swarmapi.NodeStatus_READY, swarmapi.NodeStatus_DOWN
	active, drain = swarmapi.NodeAvailabilityActive, swarmapi.NodeAvailabilityDrain
)

var (
	stable   = labelled(label.StableSlots.Key, "stable")
	perSlot  = mounting("db-{{.Task.Slot}}")
	withData = mounting("data")
)

func TestSlotReturnsOrWaits(t *testing.T) {
	inSwarm(t, "a", func(s *testSwarm) {
		s.deploy("db", withData)
		s.deploy("web", scale(3))
		s.join("b")
		s.deploy("db", restarted)
		s.expect("db", "a")
		s.setAvailability("a", drain)
		s.expect("db", "-", "waiting for node a, which has volume data: its availability is drain", "ovnd volume move data NODE", "ovnd.volumes=any")
		s.setAvailability("a", active)
		s.elect()
		s.setState("a", down)
		s.expect("db", "-", "it is down", "ovnd volume restore FILE data", `"ovnd node rm --force a" starts the service on another node, without`)
		s.removeNode("a")
		s.expect("db", "b", "new, empty volume data")
	})
}

func TestWhatMayMove(t *testing.T) {
	bind := func(s *testSwarm) {
		for _, node := range []string{"a", "b"} {
			s.fill(node, "data").Options = map[string]string{"o": "bind"}
		}
	}
	for name, c := range map[string]struct {
		prepare func(*testSwarm)
		options []option
	}{
		"a cache":                     {options: []option{withData, labelled(label.Volumes.Key, label.VolumesAny)}},
		"a reader":                    {options: []option{mounting("data:ro")}},
		"a directory of the machines": {prepare: bind, options: []option{withData}},
	} {
		t.Run(name, func(t *testing.T) {
			inSwarm(t, "a b", func(s *testSwarm) {
				if c.prepare != nil {
					c.prepare(s)
				}
				s.deployOn("b", "db", c.options...)
				s.setState("b", down)
				s.expect("db", "a")
			})
		})
	}
}

func TestReplicasSpreadAndKeepTheirCopies(t *testing.T) {
	inSwarm(t, "a b c", func(s *testSwarm) {
		s.deploy("db", withData, scale(3))
		homes := s.expectSpread("db", "a b c")
		s.deploy("db", restarted)
		s.expect("db", homes)

		for _, node := range []string{"a", "b", "c"} {
			s.setAvailability(node, drain)
		}
		for _, node := range slices.Backward(strings.Fields(homes)) { // so the first slot could take another's copy
			s.setAvailability(node, active)
		}
		s.expect("db", homes)

		s.join("d")
		s.remove("db")
		s.setState("c", down)
		s.deploy("db", withData, scale(3))
		s.expectSpread("db", "- a b")
		s.choose("d", "data") // only the waiting slot follows
		homes = s.expectSpread("db", "a b d")
		s.deploy("db", restarted)
		s.expect("db", homes)
	})
}

func TestScalingNeverWaitsForAnOldCopy(t *testing.T) {
	inSwarm(t, "a b c", func(s *testSwarm) {
		s.deploy("db", withData, scale(3))
		s.deploy("db", scale(1))
		kept := s.places("db")[0]
		s.deploy("db", scale(0))
		s.deploy("db", scale(1))
		s.expect("db", kept)
		for _, node := range []string{"a", "b", "c"} {
			if node != kept {
				s.setState(node, down)
			}
		}
		s.deploy("db", scale(2))
		s.expect("db", kept+" "+kept)
	})
}

func TestPinSharesOneCopy(t *testing.T) {
	inSwarm(t, "a b c", func(s *testSwarm) {
		s.deploy("db", withData, scale(3), labelled(label.Volumes.Key, label.VolumesPin))
		node := s.places("db")[0]
		s.expect("db", strings.Join(slices.Repeat([]string{node}, 3), " "))
	})
}

func TestServicesShareAVolumeIfTheyCan(t *testing.T) {
	inSwarm(t, "a b c", func(s *testSwarm) {
		s.deployOn("b", "db", withData)
		s.deploy("dump", withData)
		s.expect("dump", "b")
		s.deploy("viewer", mounting("data:ro"))
		s.expect("viewer", "b")
		s.deploy("other", withData, placed(0, "node.id==c"))
		s.expect("other", "c")
		s.deployOn("a", "logger", mounting("logs"))
		s.deploy("both", mounting("data", "logs"))
		if s.places("both")[0] == "-" {
			t.Errorf("a new service waits for two others: %s", s.current("both")[0].Status.Err)
		}
	})
}

func TestSharingYieldsToConstraintsAndRoom(t *testing.T) {
	inSwarm(t, "a b", func(s *testSwarm) {
		large := func(s *swarmapi.ServiceSpec) {
			s.Task.Resources = &swarmapi.ResourceRequirements{Reservations: &swarmapi.Resources{MemoryBytes: 500 << 20}}
		}
		s.deployOn("a", "first", mounting("logs"), large)
		s.deploy("second", mounting("logs"), large)
		s.expect("second", "a")
		s.deploy("third", mounting("logs"), large)
		s.expect("third", "b")

		s.fill("a", "data", "of a container")
		s.deploy("db", withData, placed(0, "node.id==b"))
		s.expect("db", "b")
	})
}

func TestConstraintAgainstTheDataIsRefused(t *testing.T) {
	inSwarm(t, "a b", func(s *testSwarm) {
		s.deployOn("a", "db", withData)
		refusal := func(options ...option) (err error) {
			s.store.View(func(tx store.ReadTx) {
				service := store.GetService(tx, "db")
				for _, o := range options {
					o(&service.Spec)
				}
				err = CheckUpdate(tx, "db", &service.Spec)
			})
			return err
		}
		elsewhere := placed(0, "node.id==b")
		if err := refusal(elsewhere); err == nil || !strings.Contains(err.Error(), "ovnd volume move data") {
			t.Errorf("a constraint that excludes the data: %v", err)
		}
		err := errors.Join(refusal(placed(0, "node.id==a")), refusal(elsewhere, scale(0)), refusal(elsewhere, labelled(label.Volumes.Key, label.VolumesAny)))
		s.choose("b", "data")
		if err := errors.Join(err, refusal(elsewhere)); err != nil {
			t.Error(err)
		}
	})
}

func TestNewSlotFindsItsData(t *testing.T) {
	inSwarm(t, "a b c", func(s *testSwarm) {
		s.fill("a", "data")
		s.fill("c", "data", "imported")
		s.deploy("db", withData)
		s.expect("db", "c")
		s.remove("db")
		s.deploy("db", withData, placed(0, "node.id==b"))
		s.expect("db", "-", "waiting for node c, which has volume data: it does not meet the service's constraints")
		s.remove("db")
		s.erase(model.VolumeAt{NodeID: "c", Name: "data"})
		s.deploy("db", withData, placed(0, "node.id==b"))
		s.expect("db", "b")

		s.deployOn("c", "old", mounting("logs"))
		s.remove("old")
		s.deploy("db", mounting("logs"))
		s.expect("db", "-", "no node has all of the volumes data, logs")
		s.move("logs", "b")
		s.expect("db", "b")
	})
}

// 0.12 has labelled each node on which a service's task ran.
func TestLabelsOfTheLastRelease(t *testing.T) {
	older := func(s *testSwarm, nodes ...string) {
		for _, node := range nodes {
			s.fill(node, "data", "row")
			s.changeNode(node, func(n *swarmapi.Node) { setLabel(n, spec.LabelVolumePrefix+"data", valueOlder) })
		}
	}
	inSwarm(t, "a b c", func(s *testSwarm) {
		older(s, "a", "b")
		s.deploy("db", withData)
		s.expect("db", "-", "nodes a, b each have a volume data")
		s.choose("b", "data")
		s.expect("db", "b")
	})
	inSwarm(t, "a b c", func(s *testSwarm) {
		s.deployOn("b", "db", withData)
		older(s, "a", "b", "c")
		s.remove("db")
		s.setState("a", down)
		s.deploy("db", withData)
		s.expect("db", "b")
	})
}

func TestVolumeWithOptionsIsAwaited(t *testing.T) {
	inSwarm(t, "a b", func(s *testSwarm) {
		s.fill("b", "data").Options = map[string]string{"o": "bind"}
		s.setAvailability("b", drain)
		s.deploy("db", withData)
		s.expect("db", "-", "waiting for node b")
	})
}

func TestEphemeralNodesComeLast(t *testing.T) {
	inSwarm(t, "a", func(s *testSwarm) {
		s.join("e", inspect.LabelEphemeral)
		s.deploy("db", perSlot, scale(2))
		s.expect("db", "a a")
		s.deploy("cache", mounting("cache"), scale(2), labelled(label.Volumes.Key, label.VolumesAny))
		s.expectSpread("cache", "a e")
		s.deploy("large", mounting("large-{{.Task.Slot}}"), scale(2), func(s *swarmapi.ServiceSpec) {
			s.Task.Resources = &swarmapi.ResourceRequirements{Reservations: &swarmapi.Resources{MemoryBytes: 1 << 30}}
		})
		s.expectSpread("large", "a e")
	})
}

func TestReplacedMemberGetsANodeOfItsOwn(t *testing.T) {
	crowding := func(s *testSwarm) (found []Crowding) {
		s.store.View(func(tx store.ReadTx) { found = FindCrowding(tx) })
		return found
	}
	inSwarm(t, "a b c", func(s *testSwarm) {
		s.deploy("db", perSlot, scale(3), stable)
		homes := s.expectSpread("db", "a b c")
		s.setState("b", down)
		s.removeNode("b")
		s.expect("db", strings.Replace(homes, "b", "-", 1), "waiting for a node without another member, because node b was removed")
		s.join("d")
		s.expect("db", strings.Replace(homes, "b", "d", 1), "new, empty volume")

		s.setState("d", down)
		s.removeNode("d")
		s.choose("a", fmt.Sprint("db-", slices.Index(s.places("db"), "-")+1))
		s.expectSpread("db", "a a c")
		if found := crowding(s); len(found) > 0 {
			t.Errorf("without a free node: %v", found)
		}
		s.join("e")
		found := crowding(s)
		if len(found) != 1 || found[0].Node != "a" {
			t.Fatalf("with a free node: %v", found)
		}
		s.move(found[0].Volume, found[0].FreeNode)
		s.expectSpread("db", "a c e")
	})
}

func TestLabelsAreLimited(t *testing.T) {
	inSwarm(t, "a", func(s *testSwarm) {
		s.deploy("db", withData)
		s.changeNode("a", func(n *swarmapi.Node) {
			for i := range 2 * maxVolumeLabels {
				setLabel(n, fmt.Sprint(spec.LabelVolumePrefix, "former-", i), valueUsed)
			}
		})
		s.store.View(func(tx store.ReadTx) {
			if n := store.GetNode(tx, "a"); len(volumesOf(n)) != maxVolumeLabels || !hasVolume(n, "data") {
				t.Errorf("the node has %d labels, and that of the service: %v", len(volumesOf(n)), hasVolume(n, "data"))
			}
		})
	})
}

func TestLimitsAreDocumented(t *testing.T) { claimtest.Documented(t, "volume-labels", maxVolumeLabels) }
