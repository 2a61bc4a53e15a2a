package client

import (
	"context"
	"net/http"

	"github.com/ovnd/ovnd/api/types"
)

// Reconnect tells the node a manager's new address, or a new proxy.
func (c *Client) Reconnect(ctx context.Context, req types.ReconnectRequest) error {
	_, err := call[struct{}](ctx, c, http.MethodPost, "/ovnd/reconnect", req)
	return err
}

// UpstreamProxies returns the node's proxies to the outside, with their passwords. The last element is the current
// one. The node may still reach its managers by an earlier one.
func (c *Client) UpstreamProxies(ctx context.Context) ([]types.UpstreamProxy, error) {
	return call[[]types.UpstreamProxy](ctx, c, http.MethodGet, "/ovnd/upstream", nil)
}
