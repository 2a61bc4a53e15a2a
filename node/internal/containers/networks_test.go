package containers

import (
	"errors"
	"testing"

	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/internal/apiserver"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
	"github.com/ovnd/ovnd/node/internal/overlay/overlaytest"
)

// A container that is connected to a network while it starts gets the interface.
func TestConnectDuringStart(t *testing.T) {
	tier.CI(t)
	s := newTestStore(t)
	id := s.create(forever, func(c *apiserver.CreateContainer) { c.HostConfig.NetworkMode = network.NetworkBridge })
	started := make(chan error, 1)
	go func() { started <- s.StartContainer(t.Context(), id) }()
	eventually.True(t, "the start has read the networks", func() bool { return s.node.Runner.Task(id) != nil })
	nw := network.Network{ID: overlaytest.Network.ID, Name: overlaytest.Network.Name}
	s.must(errors.Join(s.ConnectContainer(t.Context(), nw, id, &network.EndpointSettings{}), <-started))
	if got := s.inspect(id).Networks; len(got) != 2 || !got[1].Addr.IsValid() {
		t.Errorf("networks %+v", got)
	}
	s.must(s.DisconnectContainer(t.Context(), nw, id))
	if got := s.node.Runner.Task(id).Networks(); len(got) != 1 || s.node.Swarm.Attached() != 0 {
		t.Errorf("networks %+v, %d addresses of the swarm", got, s.node.Swarm.Attached())
	}
}

// A container gets the default network only if it names no other one.
func TestNamedNetworksReplaceTheDefault(t *testing.T) {
	s := newTestStore(t)
	id := s.create("true", func(c *apiserver.CreateContainer) {
		c.HostConfig.NetworkMode = network.NetworkBridge
		c.Networks = map[string]*network.EndpointSettings{overlaytest.Network.Name: {}}
	})
	if got := s.inspect(id).Networks; len(got) != 1 || got[0].Name != overlaytest.Network.Name {
		t.Errorf("networks %+v", got)
	}
}
