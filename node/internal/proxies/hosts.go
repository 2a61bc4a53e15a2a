package proxies

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/guest/endpoint"
	"github.com/ovnd/ovnd/internal/host/neterr"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// A HostsFunc returns the endpoints to connect from, one per network, in the order of name
// lookups. An endpoint stays open as long as it has connections.
type HostsFunc func(ctx context.Context) ([]DialHost, error)

// A DialHost is an endpoint to connect from.
type DialHost struct {
	*overlay.StackHost
	NetworkID, Network string
}

var errChanging = errors.New("the proxy is joining or leaving a network: try again")

// A networkHost is an address of this node on a network.
type networkHost struct {
	networkID string
	host      endpoint.Host
}

// hostNetworks are the networks of some hosts of this node. They implement [endpoint.Networks].
type hostNetworks struct {
	store *directory.Store
	hosts func(ctx context.Context) ([]networkHost, error)
}

// networkOfHost returns the network of one host.
func (p *Proxies) networkOfHost(networkID string, host endpoint.Host) hostNetworks {
	return hostNetworks{p.endpoints.overlay.Store, func(context.Context) ([]networkHost, error) {
		return []networkHost{{networkID, host}}, nil
	}}
}

// Snapshots implements [endpoint.Networks].
func (n hostNetworks) Snapshots(ctx context.Context) ([]*directory.Snapshot, error) {
	hosts, err := n.hosts(ctx)
	if err != nil {
		return nil, err
	}
	snaps := make([]*directory.Snapshot, len(hosts))
	for i, h := range hosts {
		snaps[i] = n.store.Load(h.networkID)
		if snaps[i] == nil {
			return nil, errChanging
		}
	}
	return snaps, nil
}

// Host implements [endpoint.Networks].
func (n hostNetworks) Host(ctx context.Context, networkID string) (endpoint.Host, error) {
	hosts, err := n.hosts(ctx)
	if i := slices.IndexFunc(hosts, func(h networkHost) bool { return h.networkID == networkID }); i >= 0 {
		return hosts[i].host, nil
	}
	return nil, cmp.Or(err, errChanging)
}

// IsDefault implements [endpoint.Networks].
func (hostNetworks) IsDefault() bool { return false }

// userEndpoint returns the endpoint of the task without TUN that has this user name, or nil. The flow log has a task's
// connections to the outside, but not those of the node's user.
func (p *Proxies) userEndpoint(user string) *endpoint.Endpoint {
	list := p.node.TaskHosts(user)
	if list == nil {
		return nil
	}
	e := p.TaskEndpoint(list)
	e.DialedOutside = list.logOutside
	return e
}

// TaskEndpoint returns an endpoint that connects as the proxy does for a task without TUN.
func (p *Proxies) TaskEndpoint(hosts HostsFunc) *endpoint.Endpoint {
	return p.hub.Endpoint(p.networksOf(hosts))
}

func (p *Proxies) networksOf(list HostsFunc) hostNetworks {
	return hostNetworks{p.endpoints.overlay.Store, func(ctx context.Context) (hosts []networkHost, err error) {
		all, err := list(ctx)
		for _, h := range all {
			hosts = append(hosts, networkHost{h.NetworkID, h.StackHost})
		}
		return hosts, err
	}}
}

// logOutside adds a task's dial to the flow log. It implements [endpoint.Endpoint.DialedOutside].
func (list HostsFunc) logOutside(ctx context.Context, network, name string, port uint16, c net.Conn, err error) net.Conn {
	hosts, _ := list(ctx)
	if len(hosts) == 0 { // the task has ended
		return c
	}
	protocol, verdict := encap.ProtocolTCP, flowlog.VerdictOf(err)
	if network == "udp" {
		protocol = encap.ProtocolUDP
	}
	switch {
	case errors.Is(err, neterr.ErrForbidden):
		verdict = flowlog.Denied
	case errors.Is(err, neterr.ErrNoName), errors.Is(err, neterr.ErrUnavailable):
		protocol, port, verdict = 0, 0, flowlog.NoName
	}
	return hosts[0].CountOutside(protocol, directory.CanonicalName(name), port, c, verdict)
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
