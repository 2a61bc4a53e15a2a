package cluster

import (
	"fmt"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"
)

// However the addresses of a subnet are divided among the nodes, each node that may get
// a task still has one for it.
func TestAddressBook(t *testing.T) {
	nw := testNetwork("n", "net")
	nw.IPAM.Configs[0].Subnet, nw.IPAM.Configs[0].Gateway = "10.0.4.0/28", "10.0.4.1" // 13 addresses
	next := 1
	attach := func() *swarmapi.NetworkAttachment {
		next++
		return &swarmapi.NetworkAttachment{Network: nw, Addresses: []string{fmt.Sprintf("10.0.4.%d/28", next)}}
	}
	// Add tasks until the book refuses one.
	fill := func(b *addressBook, task swarmapi.Task) int {
		for n := 0; ; n++ {
			if b.check(&task, nw) != nil {
				return n
			}
			t := task
			t.ID, t.Networks = fmt.Sprint("t", n), []*swarmapi.NetworkAttachment{attach()}
			b.addTask(&t)
		}
	}
	book := func(nodes ...string) *addressBook {
		next = 1
		b := newAddressBook()
		for _, id := range nodes {
			b.nodes[id] = &swarmapi.Node{ID: id, Description: &swarmapi.NodeDescription{Hostname: id}}
		}
		b.addService(&swarmapi.Service{ID: "s", Endpoint: &swarmapi.Endpoint{VirtualIPs: []*swarmapi.Endpoint_VirtualIP{{NetworkID: "n", Addr: "10.0.4.2/28"}}}})
		next++
		return b
	}
	if got := fill(book("a"), swarmapi.Task{}); got != 11 {
		t.Errorf("one node: %d tasks", got)
	}
	if got := fill(book("a", "b", "c"), swarmapi.Task{}); got != 9 {
		t.Errorf("three nodes: %d tasks", got)
	}
	onA := swarmapi.Task{Spec: swarmapi.TaskSpec{Placement: &swarmapi.Placement{Constraints: []string{"node.hostname==a"}}}}
	if got := fill(book("a", "b", "c"), onA); got != 11 {
		t.Errorf("one node of three: %d tasks", got)
	}
	b := book("a", "b", "c")
	b.nodes["b"].Status.State = swarmapi.NodeStatus_DOWN
	b.nodes["c"].Spec.Availability = swarmapi.NodeAvailabilityDrain
	if got := fill(b, swarmapi.Task{}); got != 11 {
		t.Errorf("two nodes away: %d tasks", got)
	}
	b = book("a", "b", "c")
	for _, id := range []string{"a", "b"} {
		b.addNode(id, attach())
	}
	if got := fill(b, swarmapi.Task{}); got != 9 {
		t.Errorf("two nodes with an address: %d tasks", got)
	}
	// An address range provides only its own addresses.
	nw.IPAM.Configs[0].Range = "10.0.4.8/29" // .8 to .14
	b = book("a")
	next = 7
	if got := fill(b, swarmapi.Task{}); got != 6 {
		t.Errorf("in a range: %d tasks", got)
	}
}
