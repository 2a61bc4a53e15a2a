package cluster

import (
	"fmt"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/orchestrator"
	"github.com/moby/swarmkit/v2/manager/state/store"
)

// The policy lists the versions of a service's spec whose tasks follow the label for the PROXY protocol.
func TestLabelledVersions(t *testing.T) {
	s := store.NewMemoryStore(nil)
	defer s.Close()
	reader := &policyReader{host: fakeHost{}}
	s.View(reader.readAll)
	service := &swarmapi.Service{ID: "web", SpecVersion: &swarmapi.Version{}}
	service.Spec.Annotations.Name = "web"
	service.Spec.Task.Runtime = &swarmapi.TaskSpec_Container{Container: &swarmapi.ContainerSpec{Image: "nginx"}}
	write := func(event any, change func(store.Tx) error) {
		if err := s.Update(change); err != nil {
			t.Fatal(err)
		}
		reader.note(event)
		s.View(reader.readNoted)
	}
	start := func(from *swarmapi.Service) {
		task := orchestrator.NewTask(nil, from.Copy(), 1, "a")
		task.Status.State = swarmapi.TaskStateRunning
		write(swarmapi.EventCreateTask{Task: task}, func(tx store.Tx) error { return store.CreateTask(tx, task) })
	}
	label := "node"
	update := func(index uint64, change func(*swarmapi.TaskSpec)) {
		service = service.Copy()
		service.SpecVersion.Index, service.PreviousSpec = index, service.Spec.Copy()
		service.Spec.Annotations.Labels = map[string]string{"ovnd.client-address": label}
		change(&service.Spec.Task)
		write(swarmapi.EventUpdateService{Service: service}, func(tx store.Tx) error { return store.UpdateService(tx, service) })
	}
	expect := func(what, want string) {
		t.Helper()
		if got := fmt.Sprint(reader.state.Services["web"].SpecVersions); got != want {
			t.Errorf("%s: versions %s, want %s", what, got, want)
		}
	}
	on := func(id string) func(*swarmapi.TaskSpec) {
		return func(t *swarmapi.TaskSpec) { t.Placement = &swarmapi.Placement{Constraints: []string{"node.id==" + id}} }
	}
	node := &swarmapi.Node{ID: "a"}
	write(swarmapi.EventCreateNode{Node: node}, func(tx store.Tx) error { return store.CreateNode(tx, node) })
	write(swarmapi.EventCreateService{Service: service}, func(tx store.Tx) error { return store.CreateService(tx, service) })
	first := service
	update(10, func(*swarmapi.TaskSpec) {})
	expect("no task", "[11]")
	start(first)
	expect("a task that is created late", "[1 11]")
	update(20, on("a"))
	expect("a constraint that the task fulfils", "[1 21]")
	label = "proxy-protocol"
	update(30, on("b"))
	expect("a constraint that moves the task", "[31]")
	update(40, func(t *swarmapi.TaskSpec) {
		t.Placement, t.GetContainer().PullOptions = nil, &swarmapi.ContainerSpec_PullOptions{RegistryAuth: "new"}
	})
	expect("another login", "[1 41]")
	label = "node"
	update(50, func(t *swarmapi.TaskSpec) { t.ForceUpdate++ })
	start(service)
	expect("a replacement", "[51]")
	update(60, func(*swarmapi.TaskSpec) {})
	expect("another update meanwhile", "[51 61]")
	label = "proxy-protocol"
	update(70, func(*swarmapi.TaskSpec) {})
	expect("the label alone, while an old task is left", "[1 51 71]")
	label = "node"
	update(75, func(*swarmapi.TaskSpec) {})
	expect("an old task never loses its header", "[51 76]")
	label = "proxy-protocol"
	update(40, func(t *swarmapi.TaskSpec) { t.ForceUpdate-- })
	expect("a rollback", "[1 41]")
	label = "node"
	update(80, func(t *swarmapi.TaskSpec) { t.GetContainer().Image = "ovnd/sidecar" })
	expect("a sidecar", "[1 51 81]")
}
