package cluster

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/state/store"
)

// A task that is deleted in its drain delay owns its address until the delay is over, or another task has the address.
func TestDeletedTaskStaysOwner(t *testing.T) {
	s := store.NewMemoryStore(nil)
	defer s.Close()
	r := &policyReader{host: fakeHost{}}
	s.View(r.readAll)
	write := func(event any, change func(store.Tx) error) {
		if err := s.Update(change); err != nil {
			t.Fatal(err)
		}
		r.note(event)
		s.View(r.readNoted)
	}
	container := swarmapi.TaskSpec{
		Runtime:  &swarmapi.TaskSpec_Container{Container: &swarmapi.ContainerSpec{Image: "nginx"}},
		Networks: []*swarmapi.NetworkAttachmentConfig{{Target: "net"}},
	}
	for name, labels := range map[string]map[string]string{
		"web": {"ovnd.drain-delay": "20s"}, "api": nil, "db": {"ovnd.allow.80": "web", "ovnd.drain-delay": "0s"},
	} {
		service := &swarmapi.Service{ID: name, Spec: swarmapi.ServiceSpec{Task: container}}
		service.Spec.Annotations = swarmapi.Annotations{Name: name, Labels: labels}
		write(swarmapi.EventCreateService{Service: service}, func(tx store.Tx) error { return store.CreateService(tx, service) })
	}
	start := func(id, service, addr string) (remove func()) {
		task := &swarmapi.Task{ID: id, ServiceID: service, Spec: container, Status: swarmapi.TaskStatus{State: swarmapi.TaskStateRunning}}
		task.Networks = []*swarmapi.NetworkAttachment{{Network: &swarmapi.Network{ID: "net"}, Addresses: []string{addr + "/24"}}}
		write(swarmapi.EventCreateTask{Task: task}, func(tx store.Tx) error { return store.CreateTask(tx, task) })
		return func() {
			write(swarmapi.EventDeleteTask{Task: task}, func(tx store.Tx) error { return store.DeleteTask(tx, id) })
		}
	}
	expect := func(what, want string) {
		t.Helper()
		if got := fmt.Sprint(slices.Sorted(maps.Keys(r.state.Owners))); got != want {
			t.Errorf("%s: the owners are %s, want %s", what, got, want)
		}
	}
	start("web1", "web", "10.0.0.1")()
	start("web2", "api", "10.0.0.2")()
	start("db1", "db", "10.0.0.3")()
	expect("after the deletion", "[web1 web2]")
	start("db2", "db", "10.0.0.1")
	expect("after a reuse", "[db2 web2]")
	for after, want := range []string{"[db2 web2]", "[db2]"} {
		r.expireDeleted(time.Now().Add(time.Duration(after) * time.Minute))
		s.View(r.readNoted)
		expect(fmt.Sprint("after ", after, " minutes"), want)
	}
}
