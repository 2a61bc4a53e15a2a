package node

import (
	"testing"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/node/overlay"
)

// TestConnectDuringStart: a container that is connected to a network while it starts gets
// the interface when it runs. Here it runs without a resolver, so that this is an error.
func TestConnectDuringStart(t *testing.T) {
	s := &storedContainer{storedRecord: storedRecord{ID: "c", HostConfig: &container.HostConfig{}, Networks: map[string]*network.EndpointSettings{}}}
	c := &storedContainers{sandboxes: &sandboxes{member: &overlay.Membership{}}, byID: map[string]*storedContainer{"c": s}, dir: t.TempDir()}
	s.op.Lock() // as a start does
	connected := make(chan error, 1)
	go func() {
		connected <- c.ConnectContainer(t.Context(), network.Network{Name: "net"}, "c", &network.EndpointSettings{})
	}()
	select {
	case err := <-connected:
		t.Fatalf("connected while the container starts: error %v", err)
	case <-time.After(20 * time.Millisecond):
	}
	c.mu.Lock()
	s.st = &sandboxState{}
	c.mu.Unlock()
	s.op.Unlock()
	if err := <-connected; err == nil {
		t.Error("the running container has no new interface, and there is no error")
	}
}
