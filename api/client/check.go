package client

import (
	"context"
	"net/http"

	"github.com/ovnd/ovnd/api/types"
)

// Check tries a connection from a task, and names the first step that fails. Such a failure is not an error.
func (c *Client) Check(ctx context.Context, req types.CheckRequest) (types.CheckResponse, error) {
	return report[types.CheckResponse](ctx, c, http.MethodPost, "/ovnd/check", req)
}
