package cluster

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state"
	"github.com/moby/swarmkit/v2/manager/state/store"

	"github.com/ovnd/ovnd/internal/policy"
)

// A node that follows the changes of the policy has the same state as one that has just connected.
func TestPolicyChangesAddUp(t *testing.T) {
	s := store.NewMemoryStore(nil)
	defer s.Close()
	events, cancel := state.Watch(s.WatchQueue())
	defer cancel()
	follower := &policyReader{host: fakeHost{}}
	s.View(follower.readAll)
	known, random, withOwners := follower.take(), rand.New(rand.NewPCG(1, 2)), 0
	for round := range 500 {
		if err := s.Update(func(tx store.Tx) error { return changeRandomly(tx, random) }); err != nil {
			t.Fatal(err)
		}
		for ev := range events {
			if _, last := ev.(state.EventCommit); last {
				break
			}
			follower.note(ev)
		}
		if random.IntN(3) == 0 {
			continue // changes arrive together
		}
		s.View(follower.readNoted)
		known.Apply(follower.take())
		fresh := &policyReader{host: fakeHost{}}
		s.View(fresh.readAll)
		if got, want := jsonOf(t, known), jsonOf(t, fresh.state); got != want {
			t.Fatalf("after round %d the changes add up to\n%s\nwant\n%s", round, got, want)
		}
		withOwners += min(len(known.Owners), 1)
	}
	if withOwners < 100 {
		t.Errorf("only %d states had owners", withOwners)
	}
}

func jsonOf(t *testing.T, s policy.State) string {
	t.Helper()
	text, err := json.Marshal(s)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// changeRandomly creates, changes or deletes one of a few services, tasks and nodes.
func changeRandomly(tx store.Tx, r *rand.Rand) error {
	pick := func(kind string) string { return fmt.Sprint(kind, r.IntN(3)) }
	container := swarmapi.TaskSpec{Runtime: &swarmapi.TaskSpec_Container{Container: &swarmapi.ContainerSpec{Image: "nginx"}}}
	attached := []*swarmapi.NetworkAttachment{{Network: &swarmapi.Network{ID: pick("net")}, Addresses: []string{fmt.Sprintf("10.0.0.%d/24", r.IntN(250))}}}
	remove := r.IntN(4) == 0
	switch r.IntN(3) {
	case 0:
		s := &swarmapi.Service{ID: pick("service"), Spec: swarmapi.ServiceSpec{Task: container}}
		s.Spec.Annotations = swarmapi.Annotations{Name: s.ID, Labels: map[string]string{[]string{"other", "ovnd.allow.80"}[r.IntN(2)]: pick("service")}}
		s.Spec.Annotations.Labels["ovnd.drain-delay"] = "0s" // or the follower alone would remember deleted tasks for a while
		s.Spec.Task.Networks = []*swarmapi.NetworkAttachmentConfig{{Target: pick("net")}}
		return putOrDelete(tx, s, store.GetService(tx, s.ID) != nil, remove, store.CreateService, store.UpdateService, store.DeleteService)
	case 1:
		task := &swarmapi.Task{ID: pick("task"), ServiceID: pick("service"), NodeID: pick("node"), Spec: container, Networks: attached}
		task.Status.State = []swarmapi.TaskState{swarmapi.TaskStatePending, swarmapi.TaskStateRunning, swarmapi.TaskStateFailed}[r.IntN(3)]
		return putOrDelete(tx, task, store.GetTask(tx, task.ID) != nil, remove, store.CreateTask, store.UpdateTask, store.DeleteTask)
	}
	n := &swarmapi.Node{ID: pick("node"), Attachments: attached}
	return putOrDelete(tx, n, store.GetNode(tx, n.ID) != nil, remove, store.CreateNode, store.UpdateNode, store.DeleteNode)
}

func putOrDelete[T swarmapi.StoreObject](tx store.Tx, o T, exists, remove bool, create, update func(store.Tx, T) error, del func(store.Tx, string) error) error {
	switch {
	case !exists:
		return create(tx, o)
	case remove:
		return del(tx, o.GetID())
	}
	return update(tx, o)
}
