package overlay_test

import (
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/node/internal/overlay/overlaytest"
)

// The swarm may give the address to a task, so the load balancer has to leave it.
func TestLostLeaseEndsBalancer(t *testing.T) {
	o, m, _ := overlaytest.Start(t, model.NewEventLog())
	id := overlaytest.Network.ID
	if _, err := m.Acquire(overlaytest.Network); err != nil {
		t.Fatal(err)
	}
	if err := m.EnsureLeasedBalancer(t.Context(), id); err != nil {
		t.Fatal(err)
	}
	balancer := func() (address string) {
		for _, ep := range o.Store.Load(id).Endpoints.All() {
			if ep.Kind == directory.LoadBalancer {
				address = ep.Addr.String()
			}
		}
		return address
	}
	eventually.True(t, "a load balancer", func() bool { return balancer() != "" })
	if lost := m.LoseLease(balancer()); lost != id { // this swarm names attachments by their address
		t.Fatalf("the lease was on network %q", lost)
	}
	eventually.True(t, "no load balancer", func() bool { return balancer() == "" })
}

func TestNodeIsNotItsOwnPeer(t *testing.T) {
	o, m, _ := overlaytest.Start(t, model.NewEventLog())
	if _, err := m.Acquire(overlaytest.Network); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "the node is on the network", func() bool { return len(o.Store.Load(overlaytest.Network.ID).Peers) == 1 })
	var st types.Status
	if m.AddStatus(&st, true); len(st.Peers) > 0 {
		t.Errorf("a node that is alone has the peers %+v", st.Peers)
	}
}
