package bench

import (
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/firewall"
	"github.com/ovnd/ovnd/internal/flowlog/meter"
	"github.com/ovnd/ovnd/internal/flowlog/naming"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// buildFlows is buildOvnd with a flow log on each host. Both count each connection.
func (p *plane) buildFlows() error {
	err := p.startSwitches(encap.InnerMTU(p.setup.mtu, p.setup.ipv6), func(_ int, spec *switchSpec) { spec.Flows = p.lab.TempDir() })
	if err == nil {
		p.reachInside()
	}
	return err
}

// meter returns the meter for an endpoint's port, or nil without a flow log.
func (r *switchRole) meter(snap *directory.Snapshot, e switchEndpoint) *meter.Meter {
	if r.flows == nil {
		return nil
	}
	networks, id := directory.NewStore(), naming.OfService(e.Addr.String())
	networks.Publish(snap)
	return meter.New(r.flows, &naming.Port{
		Owner: &naming.Owner{Identity: func() naming.Identity { return id }}, NetworkID: snap.ID, Addr: e.Addr, Store: networks, VTEP: e.VTEP,
		Forbids: func(string, firewall.Flow) bool { return false },
	})
}
