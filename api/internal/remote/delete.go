package remote

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/url"

	"github.com/containerd/errdefs/pkg/errhttp"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/text/printable"
)

// A Refusal is the error with which another node has answered. It has the class of the response's status.
type Refusal struct {
	Message string
	class   error
}

func (r Refusal) Error() string { return r.Message }
func (r Refusal) Unwrap() error { return r.class }

// Delete sends a DELETE request to another node. The error is a [Refusal], or its text calls the node "it".
func (rm *Client) Delete(ctx context.Context, node *swarm.Node, target url.URL) error {
	conn, err := rm.Nodes.DialNode(ctx, node)
	if err != nil {
		return err
	}
	defer rm.CloseWith(ctx, conn)()
	resp, _, err := RoundTrip(conn, &http.Request{Method: http.MethodDelete, Host: "node", URL: &target}) //nolint:bodyclose // conn is closed
	switch {
	case err != nil, resp.StatusCode == http.StatusNoContent:
		return err
	case LacksRoute(resp):
		return ErrOldNode
	}
	body := struct{ Message string }{http.StatusText(resp.StatusCode)}
	_ = json.NewDecoder(io.LimitReader(resp.Body, maxAnswerHeader)).Decode(&body) // the status has to do then
	return Refusal{printable.Text(body.Message), errhttp.ToNative(resp.StatusCode)}
}
