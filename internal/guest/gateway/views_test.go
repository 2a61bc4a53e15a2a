package gateway_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/guest/wire"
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

func TestGuestsAreSentWhatHasChanged(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, m *guesttest.Manager) {
		const services = 1000
		for i := range services {
			m.Swarm.AddService(model.ServiceOutline{Name: fmt.Sprint("s", i)}, "staging")
		}
		g := joinRaw(t, m, types.InviteRequest{})
		next := func() *wire.Directory {
			m, err := g.await(func(m *wire.Message) bool { return m.Directory != nil && m.Directory.Network == nil })
			guesttest.Check(t, err)
			return m.Directory
		}
		m.Swarm.AddService(model.ServiceOutline{Name: "new"}, "staging")
		if d := next(); len(d.SetServices) != 1 || d.Services != nil {
			t.Errorf("a guest gets %d changes and a list of %d", len(d.SetServices), len(d.Services))
		}
		m.Swarm.RemoveService("s1")
		if d := next(); !slices.Equal(d.DeleteServices, []string{"s1"}) || len(d.SetServices)+len(d.Services) > 0 {
			t.Errorf("after a removal a guest gets %+v", d)
		}
	})
}
