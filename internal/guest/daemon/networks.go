package daemon

import (
	"context"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/guest/endpoint"
	"github.com/ovnd/ovnd/internal/guest/endpoint/sessions"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// networks are those of one session, on the link that is current at each call. They implement [sessions.Networks].
type networks struct {
	b     *Backend
	terms []string // empty: all invited ones
}

func (b *Backend) networks(terms []string) sessions.Networks { return networks{b, terms} }

func (n networks) selection() endpoint.Selection { return n.b.link().stacks.Select(n.terms) }

func (n networks) Snapshots(ctx context.Context) ([]*directory.Snapshot, error) {
	return n.selection().Snapshots(ctx)
}

func (n networks) Host(ctx context.Context, networkID string) (endpoint.Host, error) {
	return n.selection().Host(ctx, networkID)
}

func (n networks) Attach(ctx context.Context) error { return n.selection().Attach(ctx) }

// IsDefault implements [endpoint.Networks].
func (n networks) IsDefault() bool { return n.selection().IsDefault() }

// Close does nothing: all sessions share the guest's addresses.
func (networks) Close() {}

// Names returns the networks' names, and the terms that mean none.
func (n networks) Names() []string {
	if len(n.terms) == 0 {
		return nonNil(n.b.Client().Status().Networks)
	}
	names, all := slices.Clone(n.terms), n.b.Client().Store().Networks()
	for i, term := range n.terms {
		snap, found, _ := directory.FindNetwork(all, term, func(s *directory.Snapshot) (id, name string) { return s.ID, s.Name })
		if found {
			names[i] = snap.Name
		}
	}
	return names
}

// egress permits the addresses of other machines that are on none of the guest's networks. As on a
// node, loopback and link-local addresses are forbidden.
func (b *Backend) egress(_ string, to netip.AddrPort) (netip.AddrPort, bool) {
	a := to.Addr()
	onNetwork := slices.ContainsFunc(b.Client().Store().Networks(), func(s *directory.Snapshot) bool { return s.Contains(a) })
	thisNetwork := a.Is4() && a.As4()[0] == 0 // 0.0.0.0/8
	return to, a.IsGlobalUnicast() && a.Zone() == "" && !thisNetwork && !onNetwork
}

// Ping measures the paths to the endpoints that have a name or address. All lead via the manager.
func (b *Backend) Ping(ctx context.Context, req types.PingRequest) (types.PingResponse, error) {
	var terms []string
	if req.Network != "" {
		terms = []string{req.Network}
	}
	return b.Hub.Ping(ctx, b.networks(terms), req.Name, wire.MTU, func(context.Context, *directory.Snapshot, *directory.Endpoint) types.PingEndpoint {
		link := b.Client().Status()
		if link.Manager == "" {
			return types.PingEndpoint{Path: "no manager"}
		}
		return types.PingEndpoint{Path: "by " + link.Manager, Session: link.Cipher + " to the manager", NodeRoundTrip: link.RoundTrip.Seconds()}
	})
}
