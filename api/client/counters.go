package client

import (
	"context"
	"net/http"

	"github.com/ovnd/ovnd/api/types"
)

// Counters returns what passes the node, by network, service, task and peer.
func (c *Client) Counters(ctx context.Context) (types.Counters, error) {
	return report[types.Counters](ctx, c, http.MethodGet, "/ovnd/counters", nil)
}

// SwarmCounters is like Counters. A manager adds those of the other nodes.
func (c *Client) SwarmCounters(ctx context.Context) (types.Counters, error) {
	return report[types.Counters](ctx, c, http.MethodGet, "/ovnd/counters?all=1", nil)
}
