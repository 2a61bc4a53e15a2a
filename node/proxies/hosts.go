package proxies

import (
	"context"
	"errors"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/endpoint"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/node/overlay"
)

// A HostsFunc returns the endpoints to connect from, one per network, in the order of name
// lookups. An endpoint stays open as long as it has connections.
type HostsFunc func(ctx context.Context) ([]DialHost, error)

// A DialHost is an endpoint to connect from.
type DialHost struct {
	*overlay.StackHost
	NetworkID, Network string
	// Deprecated: the network's snapshot says whether it is internal.
	Internal bool
}

var errChanging = errors.New("the proxy is joining or leaving a network: try again")

// hostNetworks are the networks of some hosts of this node. They implement [endpoint.Networks].
type hostNetworks struct {
	store *directory.Store
	hosts HostsFunc
}

// Snapshots implements [endpoint.Networks].
func (n hostNetworks) Snapshots(ctx context.Context) ([]*directory.Snapshot, error) {
	hosts, err := n.hosts(ctx)
	if err != nil {
		return nil, err
	}
	snaps := make([]*directory.Snapshot, len(hosts))
	for i, h := range hosts {
		snaps[i] = n.store.Load(h.NetworkID)
		if snaps[i] == nil {
			return nil, errChanging
		}
	}
	return snaps, nil
}

// Host implements [endpoint.Networks].
func (n hostNetworks) Host(ctx context.Context, networkID string) (endpoint.Host, error) {
	hosts, err := n.hosts(ctx)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(hosts, func(h DialHost) bool { return h.NetworkID == networkID })
	if i < 0 {
		return nil, errChanging
	}
	return hosts[i].StackHost, nil
}

// oneNetwork is the network of one host. It implements [endpoint.Networks].
type oneNetwork struct {
	store *directory.Store
	id    string
	host  endpoint.Host
}

// Snapshots implements [endpoint.Networks].
func (n oneNetwork) Snapshots(context.Context) ([]*directory.Snapshot, error) {
	if snap := n.store.Load(n.id); snap != nil {
		return []*directory.Snapshot{snap}, nil
	}
	return nil, overlay.ErrLeftSwarm
}

// Host implements [endpoint.Networks].
func (n oneNetwork) Host(context.Context, string) (endpoint.Host, error) { return n.host, nil }

// taskNetworks returns the networks of the task without TUN that has this user name, or nil.
func (p *Proxies) taskNetworks(user string) endpoint.Networks {
	if hosts := p.TaskHosts(user); hosts != nil {
		return hostNetworks{p.endpoints.overlay.Store, hosts}
	}
	return nil
}

// egress permits the addresses outside that sandboxes may reach too.
func (p *Proxies) egress(network string, to netip.AddrPort) (netip.AddrPort, bool) {
	m, err := p.endpoints.membership()
	switch {
	case err != nil:
		return to, false
	case network == "udp":
		return m.Permits(encap.ProtocolUDP, to)
	}
	return m.Permits(encap.ProtocolTCP, to)
}
