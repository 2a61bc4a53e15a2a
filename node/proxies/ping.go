package proxies

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/endpoint/sessions"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/overlay"
)

// Ping measures the paths to the endpoints that have a name or address.
func (p *Proxies) Ping(ctx context.Context, req types.PingRequest) (types.PingResponse, error) {
	m, err := p.endpoints.membership()
	if err != nil {
		return types.PingResponse{}, err
	}
	from, host, release, err := p.pingSource(ctx, m, req)
	if err != nil {
		return types.PingResponse{}, err
	}
	defer release()
	addrs, err := p.resolvePing(ctx, host, req.Name)
	if err != nil {
		return types.PingResponse{}, err
	}
	snap := p.endpoints.overlay.Store.Load(host.NetworkID)
	if snap == nil {
		return types.PingResponse{}, overlay.ErrLeftSwarm
	}
	paths := pinger{m: m, snap: snap, hostnames: m.Hostnames()}
	return sessions.Pinger{From: from.Addr(), MTU: snap.MTU, Echo: from.Ping, Describe: paths.describe}.Ping(ctx, snap, addrs)
}

// A pingSource is an address of this node on a network.
type pingSource interface {
	Addr() netip.Addr
	Ping(ctx context.Context, to netip.Addr, size int) (time.Duration, error)
}

// pingSource returns the address to ping from: the node's load balancer if the node is
// on the network, or else an endpoint that the node attaches for this purpose.
func (p *Proxies) pingSource(ctx context.Context, m *overlay.Membership, req types.PingRequest) (from pingSource, host DialHost, release func(), err error) {
	id := req.Network
	if id == "" {
		id = p.networkOf(req.Name)
	}
	for _, snap := range p.endpoints.overlay.Store.Networks() {
		if b := m.BalancerOf(snap.ID); b != nil && refersTo(id, snap.ID, snap.Name) {
			return b, DialHost{NetworkID: snap.ID, Network: snap.Name}, func() {}, nil
		}
	}
	if own, found := p.endpoints.overlay.Local.Find(id); found {
		id = own.Name // for the error
	}
	names, err := p.orOnly(ctx, slices.DeleteFunc([]string{id}, func(s string) bool { return s == "" }))
	if err != nil {
		return nil, host, nil, err
	}
	hosts, err := p.attached(ctx, names)
	if err != nil {
		return nil, host, nil, err
	}
	list, err := hosts.list(ctx)
	if err != nil {
		hosts.Close()
		return nil, host, nil, err
	}
	return list[0], list[0], hosts.Close, nil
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
		if !snap.Ingress && sessions.TaskNamed(snap, name) != nil {
			return snap.ID
		}
	}
	return ""
}

// resolvePing returns the addresses of a name. On a network that was just joined it waits
// until the names are known.
func (p *Proxies) resolvePing(ctx context.Context, host DialHost, name string) ([]netip.Addr, error) {
	if addr, err := netip.ParseAddr(name); err == nil {
		return []netip.Addr{addr.Unmap()}, nil
	}
	c := dialRequest{d: &overlayDialer{endpoints: p.endpoints}, hosts: []DialHost{host}, name: name}
	for {
		young := c.young()
		addrs, _, known := c.lookup()
		if snap := p.endpoints.overlay.Store.Load(host.NetworkID); snap != nil && len(addrs) == 0 {
			if ep := sessions.TaskNamed(snap, name); ep != nil {
				return []netip.Addr{ep.Addr}, nil
			}
		}
		switch {
		case len(addrs) > 0:
			return addrs, nil
		case known && !young:
			return nil, cerrdefs.ErrUnavailable.WithMessage(fmt.Sprintf("no task of %s accepts connections now", name))
		case !young:
			return nil, cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf("%s does not exist on %s: choose another network with --network", name, c.networks()))
		}
		select {
		case <-time.After(lookupInterval):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// A pinger measures the paths to the endpoints of one network.
type pinger struct {
	m         *overlay.Membership
	snap      *directory.Snapshot
	hostnames map[netip.Addr]string
}

// describe describes the path to an endpoint's node.
func (p *pinger) describe(ctx context.Context, ep *directory.Endpoint) types.PingEndpoint {
	out := types.PingEndpoint{IP: ep.VTEP, Node: p.hostnames[ep.VTEP], Local: ep.VTEP == p.m.VTEP()}
	if !out.Local && ep.VTEP.IsValid() {
		out.Path, out.NodeRoundTrip = p.m.PathTo(ep.VTEP, p.hostnames)
		if out.Path == "" {
			to := netip.AddrPortFrom(ep.VTEP, config.DefaultGossipPort)
			out.NodeRoundTrip = min(handshake(ctx, to), handshake(ctx, to)).Seconds() // the first one may wake an idle machine
		}
		out.Session = p.session(ep)
	}
	return out
}

// session describes the encryption session with the node of an endpoint.
func (p *pinger) session(ep *directory.Endpoint) string {
	if !p.snap.Encrypted {
		return ""
	}
	s := p.m.Session(p.snap, ep.Owner)
	return cmp.Or(s.Cipher, "none: "+s.Reason)
}

// handshake returns the duration of a TCP handshake with another node, or 0 if it
// fails.
func handshake(ctx context.Context, to netip.AddrPort) time.Duration {
	ctx, cancel := context.WithTimeout(ctx, sessions.PingTimeout)
	defer cancel()
	begin := time.Now()
	c, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(to.Addr().String(), strconv.Itoa(int(to.Port()))))
	if err != nil {
		return 0
	}
	took := time.Since(begin)
	_ = c.Close() // nothing was written
	return took
}
