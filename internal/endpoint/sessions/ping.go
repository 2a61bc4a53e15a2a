package sessions

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/encap"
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

// A Pinger measures the paths from one address to the endpoints of its network.
type Pinger struct {
	From netip.Addr
	MTU  int // of that address, in bytes
	// Echo sends one echo request of size bytes; 0: a small one.
	Echo func(ctx context.Context, to netip.Addr, size int) (time.Duration, error)
	// Describe returns what is known about the path to an endpoint's node.
	Describe func(context.Context, *directory.Endpoint) types.PingEndpoint
}

// Ping measures the paths to addresses. A VIP stands for its backends.
func (p Pinger) Ping(ctx context.Context, snap *directory.Snapshot, addrs []netip.Addr) (types.PingResponse, error) {
	out := types.PingResponse{Network: snap.Name, MTU: p.MTU, From: p.From}
	endpoints := pinged(snap, addrs, &out)
	out.Endpoints = make([]types.PingEndpoint, len(endpoints))
	var work sync.WaitGroup
	turns := make(chan struct{}, pingAtOnce)
	for i, ep := range endpoints {
		work.Go(func() {
			turns <- struct{}{}
			defer func() { <-turns }()
			out.Endpoints[i] = p.measure(ctx, ep)
		})
	}
	work.Wait()
	return out, ctx.Err()
}

// TaskNamed returns the endpoint of a task by its name without the ID, such as web.1.
func TaskNamed(snap *directory.Snapshot, name string) *directory.Endpoint {
	for _, ep := range snap.Endpoints.All() {
		if ep.Kind == directory.Task && strings.HasPrefix(ep.Name, name+".") && strings.Count(ep.Name, ".") == strings.Count(name, ".")+1 {
			return ep
		}
	}
	return nil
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

func (p Pinger) measure(ctx context.Context, ep *directory.Endpoint) types.PingEndpoint {
	out := p.Describe(ctx, ep)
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
		if !errors.Is(last, syscall.ETIMEDOUT) {
			out.Error = last.Error()
		}
		return out
	}
	out.PathMTU = p.pathMTU(ctx, ep.Addr)
	return out
}

func (p Pinger) echo(ctx context.Context, to netip.Addr, size int) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, PingTimeout)
	defer cancel()
	return p.Echo(ctx, to, size)
}

// pathMTU returns the size of the largest packet that is answered. It sends all sizes
// at once, because each packet that is too large costs the whole timeout.
func (p Pinger) pathMTU(ctx context.Context, to netip.Addr) int {
	if _, err := p.echo(ctx, to, p.MTU); err == nil {
		return p.MTU
	}
	var work sync.WaitGroup
	sizes := pingSizes(p.MTU)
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
