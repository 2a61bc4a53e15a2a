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
