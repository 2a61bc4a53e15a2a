package gateway_test

import (
	"slices"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A guest gets the ports from which a task's SRV records are made: those in ingress mode.
func TestGuestsGetPortsForSRV(t *testing.T) {
	m := guesttest.Start(t)
	m.Swarm.AddService(model.ServiceOutline{Name: "dns", Ports: []directory.Port{{Name: "domain", Protocol: directory.UDP, Target: 53, Published: 5353}}}, "staging")
	m.Swarm.AddService(model.ServiceOutline{Name: "agent", HostPorts: []directory.Port{{Target: 80}}}, "staging")
	got := m.Join(types.InviteRequest{}).Store().Networks()[0].ServicePorts
	if !slices.Equal(got["dns"], []directory.Port{{Name: "domain", Protocol: directory.UDP, Target: 53}}) || len(got["agent"]) > 0 {
		t.Errorf("the guest has %+v", got)
	}
}
