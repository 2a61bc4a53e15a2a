package client

import (
	"context"
	"net/http"

	"github.com/ovnd/ovnd/api/types"
)

// Ping measures the way to a name on a network.
func (c *Client) Ping(ctx context.Context, req types.PingRequest) (types.PingResponse, error) {
	return report[types.PingResponse](ctx, c, http.MethodPost, "/ovnd/ping", req)
}
