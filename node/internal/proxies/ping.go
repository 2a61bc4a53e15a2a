package proxies

import (
	"cmp"
	"context"
	"math"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/moby/moby/v2/daemon/server/swarmbackend"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/guest/endpoint"
	"github.com/ovnd/ovnd/internal/guest/endpoint/sessions"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// Ping measures the paths to the endpoints that have a name or address.
func (p *Proxies) Ping(ctx context.Context, req types.PingRequest) (types.PingResponse, error) {
	m, err := p.endpoints.membership()
	if err != nil {
		return types.PingResponse{}, err
	}
	networks, release := p.pingNetworks(ctx, m, req)
	defer release()
	out, err := p.hub.Ping(ctx, networks, req.Name, math.MaxUint16, pinger{m, m.Hostnames()}.describe)
	for _, snap := range p.endpoints.overlay.Store.Networks() {
		if snap.Name == out.Network {
			nameDevices(out.Endpoints, m.Switch().DeviceHosts(snap)) // only now, because the pings make the switch learn
		}
	}
	meaning := p.endpoints.overlay.Names.Meaning(resolver.Scope{All: true}, req.Name)
	if warning := endpoint.Ambiguity(req.Name, meaning); warning != "" && req.Network == "" {
		out.Warnings = append(out.Warnings, warning)
	}
	return out, err
}

// nameDevices completes the endpoints that are hosts behind external VXLAN devices.
func nameDevices(endpoints []types.PingEndpoint, hosts []directory.DeviceHost) {
	for i, e := range endpoints {
		at := slices.IndexFunc(hosts, func(h directory.DeviceHost) bool { return h.Addr == e.Address })
		if at >= 0 && !e.IP.IsValid() {
			endpoints[i].Device, endpoints[i].IP = hosts[at].Device, hosts[at].VTEP
		}
	}
}

// pingNetworks returns the network to ping on. The source is the node's load balancer, whose pings pass the rules
// of services. A node that is not on the network attaches an endpoint, and so gets a load balancer.
func (p *Proxies) pingNetworks(ctx context.Context, m *overlay.Membership, req types.PingRequest) (networks endpoint.Networks, release func()) {
	o, term := p.endpoints.overlay, req.Network
	if term == "" {
		term = p.networkOf(req.Name)
	}
	if term == "" {
		term = p.networkOfService(req.Name)
	}
	for _, snap := range o.Store.Networks() {
		if b := m.BalancerOf(snap.ID); b != nil && refersTo(term, snap.ID, snap.Name) {
			return p.networkOfHost(snap.ID, balancerHost{b}), p.endpoints.keep(snap.ID)
		}
	}
	if own, found := o.Local.Find(term); found {
		term = own.Name // for the error
	}
	var terms []string
	if term != "" {
		terms = []string{term}
	}
	hosts := p.shared(terms)
	balancer := sync.OnceValues(func() ([]networkHost, error) {
		list, err := hosts.list(ctx)
		if err != nil {
			return nil, err
		}
		if b := p.awaitBalancer(ctx, m, list[0].networkID); b != nil {
			list[0].host = balancerHost{b}
		}
		return list, nil
	})
	return hostNetworks{o.Store, func(context.Context) ([]networkHost, error) { return balancer() }}, hosts.Close
}

// awaitBalancer returns the load balancer of a network that the node has just joined. It returns nil if none comes
// within attachTimeout, as on a network without a free address.
func (p *Proxies) awaitBalancer(ctx context.Context, m *overlay.Membership, networkID string) *overlay.Balancer {
	ctx, cancel := context.WithTimeout(ctx, attachTimeout)
	defer cancel()
	changes, unsubscribe := p.endpoints.overlay.Store.Subscribe() // a new load balancer publishes its endpoint
	defer unsubscribe()
	for {
		if b := m.BalancerOf(networkID); b != nil {
			return b
		}
		select {
		case <-changes:
		case <-ctx.Done():
			return nil
		}
	}
}

// networkOf returns the ID of a network of this node that has this name or address, or
// "".
func (p *Proxies) networkOf(name string) string {
	if addr, err := netip.ParseAddr(name); err == nil {
		for _, snap := range p.endpoints.overlay.Store.Networks() {
			if snap.ID != overlay.BridgeID && snap.Contains(addr) {
				return snap.ID
			}
		}
		return ""
	}
	if _, id, _ := p.endpoints.overlay.Names.Lookup(resolver.Scope{All: true}, name); id != "" {
		return id
	}
	for _, snap := range p.endpoints.overlay.Store.Networks() {
		if !snap.Ingress && endpoint.TaskNamed(snap, name) != nil {
			return snap.ID
		}
	}
	return ""
}

// networkOfService returns the ID of the first network on which a service has this name or alias, or "". A
// manager knows it even if all tasks run on other nodes.
func (p *Proxies) networkOfService(name string) string {
	manager := p.endpoints.overlay.Swarm
	if manager == nil {
		return ""
	}
	services, _ := manager.GetServices(swarmbackend.ServiceListOptions{}) // a worker gets none
	byAlias := ""
	for i := range services {
		for _, n := range services[i].Spec.TaskTemplate.Networks {
			if services[i].Spec.Name == name {
				return n.Target
			}
			if byAlias == "" && slices.Contains(n.Aliases, name) {
				byAlias = n.Target
			}
		}
	}
	return byAlias
}

// A pinger describes the paths to other nodes.
type pinger struct {
	m         *overlay.Membership
	hostnames map[netip.Addr]string
}

// describe describes the path to an endpoint's node.
func (p pinger) describe(ctx context.Context, snap *directory.Snapshot, ep *directory.Endpoint) types.PingEndpoint {
	out := types.PingEndpoint{IP: ep.VTEP, Node: p.hostnames[ep.VTEP], Local: ep.VTEP == p.m.VTEP()}
	if !out.Local && ep.VTEP.IsValid() {
		out.Path, out.NodeRoundTrip = p.m.PathTo(ep.VTEP, p.hostnames)
		if out.Path == "" {
			to := netip.AddrPortFrom(ep.VTEP, config.DefaultGossipPort)
			out.NodeRoundTrip = min(handshake(ctx, to), handshake(ctx, to)).Seconds() // the first one may wake an idle machine
		}
		out.Session = p.session(snap, ep)
	}
	return out
}

// session describes the encryption session with the node of an endpoint, or returns "" if packets are clear.
func (p pinger) session(snap *directory.Snapshot, ep *directory.Endpoint) string {
	owner := ep.Owner
	for id, node := range snap.Identities {
		if !snap.Encrypted && node.VTEP == ep.VTEP {
			owner = id
		}
	}
	if p.m.Packets(snap.ID, ep.VTEP) != types.PacketsSealed {
		return ""
	}
	s := p.m.Session(snap, owner)
	if s.Idle {
		return types.PacketsSealed
	}
	return cmp.Or(s.Cipher, "none: "+s.Reason)
}

// handshake returns the duration of a TCP handshake with another node, or 0 if it
// fails.
func handshake(ctx context.Context, to netip.AddrPort) time.Duration {
	ctx, cancel := context.WithTimeout(ctx, sessions.PingTimeout)
	defer cancel()
	begin := time.Now()
	c, err := new(net.Dialer).DialContext(ctx, "tcp", to.String())
	if err != nil {
		return 0
	}
	took := time.Since(begin)
	_ = c.Close() // nothing was written
	return took
}

// A balancerHost pings from a network's load balancer. It implements [endpoint.Host].
type balancerHost struct{ *overlay.Balancer }

// Explain names no rule, because the pings of a load balancer pass the rules of services.
func (balancerHost) Explain(context.Context, uint8, netip.AddrPort) string { return "" }
