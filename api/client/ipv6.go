package client

import (
	"context"
	"net/http"

	"github.com/ovnd/ovnd/api/types"
)

// SetIPv6 turns IPv6 on or off for the node's tasks, without ending them. It lasts until the node starts again.
func (c *Client) SetIPv6(ctx context.Context, on bool) (types.IPv6Response, error) {
	return call[types.IPv6Response](ctx, c, http.MethodPost, "/ovnd/ipv6", types.IPv6Request{Enabled: &on})
}
