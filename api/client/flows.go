package client

import (
	"context"
	"net/http"

	"github.com/ovnd/ovnd/api/types"
)

// Flows returns who talked to whom: in the whole swarm on a manager, and else on that node.
func (c *Client) Flows(ctx context.Context, q types.FlowQuery) (types.FlowReport, error) {
	return report[types.FlowReport](ctx, c, http.MethodGet, "/ovnd/flows?"+q.Values().Encode(), nil)
}

// SaveFlows makes the node write its flow log now, so that a kill loses nothing.
func (c *Client) SaveFlows(ctx context.Context) error {
	_, err := call[struct{}](ctx, c, http.MethodPost, "/ovnd/flows/save", nil)
	return err
}
