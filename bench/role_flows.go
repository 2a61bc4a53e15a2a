package bench

import (
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// buildNoFlows is buildOvnd without the flow logs.
func (p *plane) buildNoFlows() error {
	p.noFlows = true
	return p.buildOvnd()
}

// meter returns the meter for an endpoint's port, or nil without a flow log.
func (r *switchRole) meter(snap *directory.Snapshot, e switchEndpoint) *flowlog.Meter {
	if r.flows == nil {
		return nil
	}
	networks, id := directory.NewStore(), flowlog.ServiceIdentity(e.Addr.String())
	networks.Publish(snap)
	return flowlog.NewMeter(r.flows, &flowlog.PortNamer{
		Owner: &flowlog.Owner{Identity: func() flowlog.Identity { return id }}, NetworkID: snap.ID, Addr: e.Addr, Store: networks, VTEP: e.VTEP,
		Forbids: func(string, firewall.Flow) bool { return false },
	})
}
