package daemon

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/endpoint"
	"github.com/ovnd/ovnd/internal/endpoint/sessions"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// Ping measures the paths to the endpoints that have a name or address. All lead via the manager.
func (b *Backend) Ping(ctx context.Context, req types.PingRequest) (types.PingResponse, error) {
	snap, addrs, err := b.resolvePing(ctx, req)
	if err != nil {
		return types.PingResponse{}, err
	}
	from, err := b.net.Addr(ctx, snap.ID)
	if err != nil {
		return types.PingResponse{}, err
	}
	link := b.client.Status()
	return sessions.Pinger{
		From: from, MTU: min(snap.MTU, wire.MTU),
		Echo: func(ctx context.Context, to netip.Addr, size int) (time.Duration, error) {
			took, _, err := b.net.Ping(ctx, snap.ID, to, size)
			return took, err
		},
		Describe: func(context.Context, *directory.Endpoint) types.PingEndpoint {
			if link.Manager == "" {
				return types.PingEndpoint{Path: "no manager"}
			}
			return types.PingEndpoint{Path: "by " + link.Manager, Session: link.Cipher + " to the manager", NodeRoundTrip: link.RoundTrip.Seconds()}
		},
	}.Ping(ctx, snap, addrs)
}

func (b *Backend) resolvePing(ctx context.Context, req types.PingRequest) (*directory.Snapshot, []netip.Addr, error) {
	n := networks{b: b}
	if req.Network != "" {
		n.terms = []string{req.Network}
	}
	snap, addrs, err := b.net.Resolve(ctx, n.terms, req.Name)
	switch {
	case errors.Is(err, endpoint.ErrNoName):
		snaps, _ := n.current(ctx) // without them the name stays unknown
		for _, snap := range snaps {
			if ep := sessions.TaskNamed(snap, req.Name); ep != nil {
				return snap, []netip.Addr{ep.Addr}, nil
			}
		}
		fallthrough
	case errors.Is(err, endpoint.ErrOutside):
		return nil, nil, cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf(`%s: %v: "ovnd status" lists the services`, req.Name, err))
	case errors.Is(err, endpoint.ErrUnavailable):
		return nil, nil, cerrdefs.ErrUnavailable.WithMessage(err.Error())
	}
	return snap, addrs, err
}
