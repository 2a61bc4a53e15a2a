package sessions

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/guest/endpoint"
	"github.com/ovnd/ovnd/internal/host/neterr"
	"github.com/ovnd/ovnd/internal/model/directory"
)

const (
	// PingTimeout limits the wait for an echo reply.
	PingTimeout = time.Second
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

// A Describe returns what is known about the path to an endpoint's node.
type Describe func(context.Context, *directory.Snapshot, *directory.Endpoint) types.PingEndpoint

// A pinger measures the paths from one address to the endpoints of its network.
type pinger struct {
	from endpoint.Host
	mtu  int // of that address, in bytes
}

// Ping measures the paths to the endpoints that have a name or address. A VIP stands for its backends.
// maxMTU is the largest packet that hosts of networks send, in bytes.
func (h *Hub) Ping(ctx context.Context, networks endpoint.Networks, name string, maxMTU int, describe Describe) (types.PingResponse, error) {
	var warnings []string
	e := h.Endpoint(networks)
	e.Warn = func(text string) { warnings = append(warnings, text) }
	t, err := e.Resolve(ctx, name)
	if err != nil {
		return types.PingResponse{}, pingError(name, err)
	}
	from, err := networks.Host(ctx, t.Network.ID)
	if err != nil {
		return types.PingResponse{}, err
	}
	p := pinger{from, min(t.Network.MTU, maxMTU)}
	out := types.PingResponse{Network: t.Network.Name, MTU: p.mtu, From: from.Addr(), Warnings: warnings}
	endpoints := pinged(t.Network, t.Addrs, &out)
	out.Endpoints = make([]types.PingEndpoint, len(endpoints))
	var work sync.WaitGroup
	turns := make(chan struct{}, pingAtOnce)
	for i, ep := range endpoints {
		work.Go(func() {
			turns <- struct{}{}
			defer func() { <-turns }()
			out.Endpoints[i] = p.measure(ctx, ep, describe(ctx, t.Network, ep))
		})
	}
	work.Wait()
	return out, ctx.Err()
}

func pingError(name string, err error) error {
	const advice = `choose another network with --network. "ovnd status" lists the services`
	switch {
	case errors.Is(err, neterr.ErrNoName):
		return cerrdefs.ErrNotFound.WithMessage(name + " does not exist" + neterr.Where(err) + ": " + advice)
	case errors.Is(err, neterr.ErrOutside):
		return cerrdefs.ErrNotFound.WithMessage(name + ": " + err.Error() + ": " + advice)
	}
	return connectError(err)
}

// pinged returns the endpoints behind addrs. For a VIP it returns the endpoints of the service, and describes the service in out.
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

// measure adds an endpoint's round trip and path MTU to out.
func (p pinger) measure(ctx context.Context, ep *directory.Endpoint, out types.PingEndpoint) types.PingEndpoint {
	out.Name, out.Address = ep.Name, ep.Addr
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
		if denied := endpoint.Denial(ctx, p.from, "icmp", netip.AddrPortFrom(ep.Addr, 0)); denied != nil {
			last = denied
		}
		if !errors.Is(last, syscall.ETIMEDOUT) {
			out.Error = last.Error()
		}
		return out
	}
	out.PathMTU = p.pathMTU(ctx, ep.Addr)
	return out
}

func (p pinger) echo(ctx context.Context, to netip.Addr, size int) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, PingTimeout)
	defer cancel()
	return p.from.Ping(ctx, to, size)
}

// pathMTU returns the size of the largest packet that is answered. It sends all sizes
// at once, because each packet that is too large costs the whole timeout.
func (p pinger) pathMTU(ctx context.Context, to netip.Addr) int {
	if _, err := p.echo(ctx, to, p.mtu); err == nil {
		return p.mtu
	}
	var work sync.WaitGroup
	sizes := pingSizes(p.mtu)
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
