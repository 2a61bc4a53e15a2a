package cluster

import (
	"slices"
	"testing"
	"time"

	gogotypes "github.com/gogo/protobuf/types"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/keymanager"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/cluster/spec"
)

// keyStore returns a store whose first keys SwarmKit has made, and a function that returns the keys.
func keyStore(t *testing.T) (*store.MemoryStore, func() []string) {
	s := store.NewMemoryStore(nil)
	t.Cleanup(func() { s.Close() })
	change(t, s, func(tx store.Tx) error {
		return store.CreateCluster(tx, &swarmapi.Cluster{
			ID: "c", Meta: swarmapi.Meta{CreatedAt: gogotypes.TimestampNow()},
			Spec: swarmapi.ClusterSpec{Annotations: swarmapi.Annotations{Name: store.DefaultClusterName}},
		})
	})
	first := keymanager.New(s, keymanager.DefaultConfig())
	go first.Run(t.Context())
	for first.Stop() != nil {
		time.Sleep(time.Millisecond)
	}
	return s, func() (keys []string) {
		s.View(func(tx store.ReadTx) {
			for _, k := range store.GetCluster(tx, "c").NetworkBootstrapKeys {
				keys = append(keys, string(k.Key))
			}
		})
		return keys
	}
}

func change(t *testing.T, s *store.MemoryStore, f func(store.Tx) error) {
	t.Helper()
	if err := s.Update(f); err != nil {
		t.Fatal(err)
	}
}

// lead lets a new leader look at each step until end, and returns the times of its rotations since began.
func lead(t *testing.T, s *store.MemoryStore, nodes []*swarmapi.Node, began time.Time, from, end, step time.Duration) (at []time.Duration) {
	t.Helper()
	var k keyRotator
	for d := from; d < end; d += step {
		rotated, err := k.look(s, nodes, began.Add(d), func() bool { return false })
		if err != nil {
			t.Fatal(err)
		}
		if rotated {
			at = append(at, d)
		}
	}
	return at
}

func TestKeysRotateUnderChangingLeaders(t *testing.T) {
	s, keys := keyStore(t)
	began, before := time.Now(), keys()
	var at []time.Duration
	for from := time.Duration(0); from < 30*time.Hour; from += 5 * time.Hour {
		at = append(at, lead(t, s, nil, began, from, from+5*time.Hour, time.Hour)...)
	}
	if want := []time.Duration{12 * time.Hour, 24 * time.Hour}; !slices.Equal(at, want) {
		t.Errorf("rotations at %v, want %v", at, want)
	}
	kept := slices.DeleteFunc(keys(), func(k string) bool { return !slices.Contains(before, k) })
	if want := []string{before[2], before[5]}; !slices.Equal(kept, want) || len(keys()) != 2*ringSize {
		t.Errorf("of %d keys %d are old, want the newest of each ring", len(keys()), len(kept))
	}
}

func TestKeysAreReplacedAfterRemoval(t *testing.T) {
	const second = time.Second
	s, keys := keyStore(t)
	began, before := time.Now(), keys()
	change(t, s, func(tx store.Tx) error { return store.CreateNode(tx, &swarmapi.Node{ID: "n"}) })
	change(t, s, func(tx store.Tx) error {
		if err := store.CreateExtension(tx, &swarmapi.Extension{ID: "e", Annotations: swarmapi.Annotations{Name: keysKind}}); err != nil {
			return err
		}
		return store.CreateResource(tx, &swarmapi.Resource{ID: "r", Kind: keysKind, Annotations: swarmapi.Annotations{Name: requestPrefix + "n"}})
	})
	if at := lead(t, s, nil, began, 0, time.Minute, second); at != nil {
		t.Errorf("rotations at %v, while the node is a member", at)
	}
	change(t, s, func(tx store.Tx) error { return store.DeleteNode(tx, "n") })
	// The second leader waits longer, while a node has not found it.
	searching := []*swarmapi.Node{{Status: swarmapi.NodeStatus{State: swarmapi.NodeStatus_UNKNOWN}}}
	at := slices.Concat(lead(t, s, nil, began, 0, 25*second, second), lead(t, s, searching, began, 25*second, 5*time.Minute, second))
	if want := []time.Duration{10 * second, 20 * second, 55 * second}; !slices.Equal(at, want) {
		t.Errorf("rotations at %v, want %v", at, want)
	}
	if slices.ContainsFunc(keys(), func(k string) bool { return slices.Contains(before, k) }) {
		t.Error("the removed node still has a key")
	}
}

// A machine that has left and joined again is listed twice. The removal of its old entry must not cut it off.
func TestDockerAddr(t *testing.T) {
	node := func(id, hostname, addr, ovnd string) *swarmapi.Node {
		return &swarmapi.Node{ID: id, Status: swarmapi.NodeStatus{Addr: addr}, Description: &swarmapi.NodeDescription{
			Hostname: hostname, Engine: &swarmapi.EngineDescription{Labels: map[string]string{spec.LabelOvnd: ovnd}},
		}}
	}
	docker, ovnd := node("a", "docker", "192.0.2.1", ""), node("b", "ovnd", "192.0.2.2", "true")
	if got := dockerAddr(docker, []*swarmapi.Node{ovnd}); got.String() != "192.0.2.1" {
		t.Errorf("got %v", got)
	}
	if dockerAddr(ovnd, nil).IsValid() || dockerAddr(docker, []*swarmapi.Node{node("c", "again", "192.0.2.1", "")}).IsValid() {
		t.Error("got the address of an ovnd node, or of a successor")
	}
}
