package guest

import (
	"context"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// Networks returns the networks that a user's terms mean, in that order; see [Client.Network]. No terms
// means all, in the order of the invitation. The result is never empty: without a directory it is
// unknown whether a name is on a network.
func (c *Client) Networks(ctx context.Context, terms []string) ([]*directory.Snapshot, error) {
	if len(terms) == 0 {
		return c.allNetworks(ctx)
	}
	list := make([]*directory.Snapshot, len(terms))
	for i, term := range terms {
		snap, err := c.Network(ctx, term)
		if err != nil {
			return nil, err
		}
		list[i] = snap
	}
	return list, nil
}

func (c *Client) allNetworks(ctx context.Context) ([]*directory.Snapshot, error) {
	if all := c.Store().Networks(); len(all) > 0 {
		return all, nil
	}
	only, err := c.Network(ctx, "") // waits for the directory, or explains
	if all := c.Store().Networks(); len(all) > 0 {
		return all, nil
	}
	if err != nil {
		return nil, err
	}
	return []*directory.Snapshot{only}, nil
}

// IsVIP reports whether addr is the VIP of a service, even of one without tasks.
func (c *Client) IsVIP(networkID string, addr netip.Addr) bool {
	return slices.ContainsFunc(c.Services(networkID), func(s Service) bool { return s.VIP == addr })
}

// Connected reports whether packets reach a manager now.
func (c *Client) Connected() bool { return c.ready.Load() != nil }

// Send is [Client.Send].
func (e *Endpoint) Send(frames [][]byte) { e.c.Send(frames) }
