package client

import (
	"context"
	"net/http"

	"github.com/ovnd/ovnd/api/types"
)

// Keys returns the state of the replacement of the swarm's keys.
func (c *Client) Keys(ctx context.Context) (types.Keys, error) {
	return call[types.Keys](ctx, c, http.MethodGet, "/ovnd/keys", nil)
}

// ReplaceKeys makes the leader replace all of the swarm's shared keys, without waiting for any node.
func (c *Client) ReplaceKeys(ctx context.Context) error {
	_, err := call[struct{}](ctx, c, http.MethodPost, "/ovnd/keys/replace", nil)
	return err
}
