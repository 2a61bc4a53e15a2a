package proxies

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/discovery/directory"
	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/overlay"
)

const (
	// pingTimeout limits the wait for an echo reply.
	pingTimeout = time.Second
	// pingCount is the number of small echo requests to each endpoint. The shortest
	// round trip counts.
	pingCount = 3
	// maxPinged limits the number of endpoints that are measured for a name.
	maxPinged = 100
	// pingAtOnce is the number of endpoints that are measured at the same time.
	pingAtOnce = 8
)

// pingSizes returns the packet sizes that are tried to find the path MTU: the network's
// MTU, and those of common paths.
func pingSizes(mtu int) []int {
	sizes := []int{mtu}
	for _, s := range []int{8950, 8850, 1450, 1430, encap.DefaultEncryptedMTU, 1400, 1370, 1350, 1300, 1230, 1000, 576} {
		if s < mtu {
			sizes = append(sizes, s)
		}
	}
	return sizes
}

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
	out := types.PingResponse{Network: snap.Name, MTU: snap.MTU, From: from.Addr(), Endpoints: []types.PingEndpoint{}}
	endpoints := pinged(snap, addrs, &out)
	out.Endpoints = make([]types.PingEndpoint, len(endpoints))
	paths := pinger{m: m, from: from, snap: snap, hostnames: m.Hostnames()}
	var work sync.WaitGroup
	turns := make(chan struct{}, pingAtOnce)
	for i, ep := range endpoints {
		work.Go(func() {
			turns <- struct{}{}
			defer func() { <-turns }()
			out.Endpoints[i] = paths.measure(ctx, ep)
		})
	}
	work.Wait()
	return out, ctx.Err()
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
		if !snap.Ingress && taskNamed(snap, name) != nil {
			return snap.ID
		}
	}
	return ""
}

// taskNamed returns the endpoint of a task by its name without the ID, such as web.1.
func taskNamed(snap *directory.Snapshot, name string) *directory.Endpoint {
	for _, ep := range snap.Endpoints.All() {
		if ep.Kind == directory.Task && strings.HasPrefix(ep.Name, name+".") && strings.Count(ep.Name, ".") == strings.Count(name, ".")+1 {
			return ep
		}
	}
	return nil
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
			if ep := taskNamed(snap, name); ep != nil {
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

// pinged returns the endpoints behind addresses. If one address is a VIP, they are the
// endpoints of its service, which pinged describes in out.
func pinged(snap *directory.Snapshot, addrs []netip.Addr, out *types.PingResponse) (list []*directory.Endpoint) {
	for _, a := range addrs {
		if s := snap.VIPs.At(a); s != nil {
			out.Service, out.VIP, out.Way = s.Name, a, directory.Direct.String()
			if !s.Way.IsDirect() {
				out.Way = directory.Proxied.String()
			}
			list = append(list, s.Backends...)
			continue
		}
		ep := snap.Endpoints.At(a)
		if ep == nil {
			ep = &directory.Endpoint{Addr: a} // behind an external VTEP, or unused
		}
		list = append(list, ep)
	}
	slices.SortFunc(list, func(a, b *directory.Endpoint) int { return a.Addr.Compare(b.Addr) })
	return list[:min(len(list), maxPinged)]
}

// A pinger measures the paths to the endpoints of one network.
type pinger struct {
	m         *overlay.Membership
	from      pingSource
	snap      *directory.Snapshot
	hostnames map[netip.Addr]string
}

func (p *pinger) measure(ctx context.Context, ep *directory.Endpoint) types.PingEndpoint {
	out := types.PingEndpoint{
		Name: ep.Name, Address: ep.Addr, IP: ep.VTEP, Node: p.hostnames[ep.VTEP], Local: ep.VTEP == p.m.VTEP(),
	}
	if !out.Local && ep.VTEP.IsValid() {
		out.Path, out.NodeRoundTrip = p.m.PathTo(ep.VTEP, p.hostnames)
		if out.Path == "" {
			to := netip.AddrPortFrom(ep.VTEP, config.DefaultGossipPort)
			out.NodeRoundTrip = min(handshake(ctx, to), handshake(ctx, to)).Seconds() // the first one may wake an idle machine
		}
		out.Session = p.session(ep)
	}
	var last error
	for range pingCount {
		took, err := p.echo(ctx, ep.Addr, 0)
		last = err
		if err != nil {
			break
		}
		if s := took.Seconds(); out.RoundTrip == 0 || s < out.RoundTrip {
			out.RoundTrip = s
		}
	}
	if out.RoundTrip == 0 {
		out.Error = "no answer"
		if !errors.Is(last, syscall.ETIMEDOUT) {
			out.Error = last.Error()
		}
		return out
	}
	out.PathMTU = p.pathMTU(ctx, ep.Addr)
	return out
}

func (p *pinger) echo(ctx context.Context, to netip.Addr, size int) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	return p.from.Ping(ctx, to, size)
}

// pathMTU returns the size of the largest packet that is answered. It sends all sizes
// at once, because each packet that is too large costs the whole timeout.
func (p *pinger) pathMTU(ctx context.Context, to netip.Addr) int {
	if _, err := p.echo(ctx, to, p.snap.MTU); err == nil {
		return p.snap.MTU
	}
	var work sync.WaitGroup
	sizes := pingSizes(p.snap.MTU)
	for i, size := range sizes {
		work.Go(func() {
			if _, err := p.echo(ctx, to, size); err != nil {
				sizes[i] = 0
			}
		})
	}
	work.Wait()
	return slices.Max(sizes)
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
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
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
