package cluster

import (
	"fmt"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/unexported"
)

// "stack rm" removes a network while its tasks still run. They must give their other addresses back.
func TestTasksOutliveTheirNetwork(t *testing.T) {
	na, err := newNetworkProvider().NewAllocator(nil)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(err)
	network := func(id, subnet string) *swarmapi.Network {
		n := &swarmapi.Network{ID: id, Spec: swarmapi.NetworkSpec{IPAM: &swarmapi.IPAMOptions{Configs: []*swarmapi.IPAMConfig{{Subnet: subnet}}}}}
		must(na.Allocate(n))
		return n
	}
	shared := network("shared", "10.9.0.0/29")
	for i := range 20 {
		own := network(fmt.Sprint("own", i), "10.8.0.0/24")
		tasks := []*swarmapi.Task{
			{ID: fmt.Sprint("both", i), Networks: []*swarmapi.NetworkAttachment{{Network: own}, {Network: shared}}},
			{ID: fmt.Sprint("none", i)},
		}
		for _, task := range tasks {
			must(na.AllocateTask(task))
		}
		must(na.Deallocate(own))
		for _, task := range tasks {
			task.Status.State = swarmapi.TaskStateShutdown
			if na.IsTaskAllocated(task) { // as SwarmKit does
				must(na.DeallocateTask(task))
			}
		}
	}
	a := na.(*allocator)
	var remembered map[string]struct{}
	must(unexported.Read(&remembered, a.NetworkAllocator, "tasks"))
	if len(remembered)+len(a.book.tasks) > 0 || len(a.book.networks) != 1 {
		t.Errorf("left are the tasks %v and %v, and %d networks", remembered, a.book.tasks, len(a.book.networks))
	}
}

// An earlier leader may have given a service another VIP than its fixed address. Its tasks announce that one.
func TestFixedVIPFollowsTasks(t *testing.T) {
	na, err := newNetworkProvider().NewAllocator(nil)
	if err == nil {
		err = na.Allocate(&swarmapi.Network{ID: "n", Spec: swarmapi.NetworkSpec{IPAM: &swarmapi.IPAMOptions{Configs: []*swarmapi.IPAMConfig{{Subnet: "10.9.0.0/24"}}}}})
	}
	if err != nil {
		t.Fatal(err)
	}
	service := func(id, fixed string) *swarmapi.Service {
		on := &swarmapi.NetworkAttachmentConfig{Target: "n", DriverAttachmentOpts: map[string]string{model.OptionFixedAddr: fixed}}
		return &swarmapi.Service{ID: id, Spec: swarmapi.ServiceSpec{Task: swarmapi.TaskSpec{Networks: []*swarmapi.NetworkAttachmentConfig{on}}}}
	}
	want := func(s *swarmapi.Service, vip string) {
		t.Helper()
		if !na.IsServiceAllocated(s) {
			err = na.AllocateService(s)
		}
		if err != nil || !na.IsServiceAllocated(s) || len(s.Endpoint.VirtualIPs) != 1 || s.Endpoint.VirtualIPs[0].Addr != vip {
			t.Fatalf("service %s has %v, want %s: %v", s.ID, s.Endpoint, vip, err)
		}
	}
	db := service("db", "10.9.0.2")
	db.Endpoint = &swarmapi.Endpoint{VirtualIPs: []*swarmapi.Endpoint_VirtualIP{{NetworkID: "n", Addr: "10.9.0.7/24"}}}
	want(db, "10.9.0.7/24")
	want(service("other", ""), "10.9.0.3/24")
	db.Spec.Task.ForceUpdate++
	want(db, "10.9.0.2/24")
	want(service("next", "10.9.0.7"), "10.9.0.7/24")
	if rival := service("rival", "10.9.0.2"); na.IsServiceAllocated(rival) || na.AllocateService(rival) == nil {
		t.Errorf("a second service has %v", rival.Endpoint)
	}
}
