package daemon

import (
	"context"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/endpoint"
	"github.com/ovnd/ovnd/internal/endpoint/sessions"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// networks are those of one session. They implement [sessions.Networks].
type networks struct {
	endpoint.Selection
	client *guest.Client
	terms  []string // empty: all invited ones
}

func (b *Backend) networks(terms []string) sessions.Networks {
	return networks{b.stacks.Select(terms), b.client, terms}
}

// Close does nothing: all sessions share the guest's addresses.
func (networks) Close() {}

// Names returns the networks' names, and the terms that mean none.
func (n networks) Names() []string {
	if len(n.terms) == 0 {
		return nonNil(n.client.Status().Networks)
	}
	names, all := slices.Clone(n.terms), n.client.Store().Networks()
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
	onNetwork := slices.ContainsFunc(b.client.Store().Networks(), func(s *directory.Snapshot) bool { return s.Contains(a) })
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
		link := b.client.Status()
		if link.Manager == "" {
			return types.PingEndpoint{Path: "no manager"}
		}
		return types.PingEndpoint{Path: "by " + link.Manager, Session: link.Cipher + " to the manager", NodeRoundTrip: link.RoundTrip.Seconds()}
	})
}
