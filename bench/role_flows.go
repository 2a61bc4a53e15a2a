package bench

import (
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/flow/flowlog/meter"
	"github.com/ovnd/ovnd/internal/flow/flowlog/naming"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// buildNoFlows is buildOvnd without the flow logs.
func (p *plane) buildNoFlows() error {
	p.noFlows = true
	return p.buildOvnd()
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
