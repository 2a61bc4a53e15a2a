package cluster

import (
	"context"

	gogotypes "github.com/gogo/protobuf/types"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/v2/daemon/cluster/convert/netextra"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/allocator/networkallocator"
)

// NetworkStatus returns how many addresses of a network are in use. Only managers know that. The status is nil if the
// network is not allocated yet, or the leader does not report it.
func (a *networkAPI) NetworkStatus(ctx context.Context, id string) (*network.Status, error) {
	options, err := gogotypes.MarshalAny(&netextra.GetNetworkExtraOptions{WithIPAMStatus: true})
	if err != nil {
		return nil, err
	}
	return onManager(ctx, a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (*network.Status, error) {
		resp, err := ctl.GetNetwork(ctx, &swarmapi.GetNetworkRequest{NetworkID: id, Appdata: options})
		if err != nil {
			return nil, err
		}
		return netextra.StatusFrom(resp.Network.Extra)
	})
}

var _ networkallocator.OnGetNetworker = (*allocator)(nil)

// OnGetNetwork implements networkallocator.OnGetNetworker. SwarmKit calls it from the goroutines of its API.
func (a *allocator) OnGetNetwork(ctx context.Context, n *swarmapi.Network, typeURL string, appdata []byte) error {
	reporter, ok := a.NetworkAllocator.(networkallocator.OnGetNetworker)
	if !ok || typeURL == "" { // most requests ask for no status
		return nil
	}
	a.networksMu.Lock()
	defer a.networksMu.Unlock()
	return reporter.OnGetNetwork(ctx, n, typeURL, appdata)
}
