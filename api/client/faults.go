package client

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
)

// faultEndTimeout limits the wait for the end of a fault. A manager waits 5 s for a node that does not answer.
const faultEndTimeout = 30 * time.Second

// A Fault is a network fault that is in force.
type Fault struct {
	types.Fault
	client  *Client
	session Session
}

// OpenFault makes a fault, and returns when it is in force on all nodes. It lasts until ctx ends or it is closed,
// which the caller must do. The node has to be a manager.
func (c *Client) OpenFault(ctx context.Context, req types.FaultRequest) (*Fault, error) {
	answer, err := c.open(ctx, "/ovnd/faults", req)
	if err != nil {
		return nil, err
	}
	f := &Fault{client: c, session: Session{body: answer, in: json.NewDecoder(answer)}}
	if err := f.session.in.Decode(&f.Fault); err != nil {
		_ = answer.Close() // nothing was written to it
		return nil, fmt.Errorf("answer to /ovnd/faults: %w", err)
	}
	return f, nil
}

// Wait returns when the fault has ended: nil if ctx has ended before, else the reason. Until then it calls notice
// with the manager's messages, such as that a node has lost the fault. Calling it is optional.
func (f *Fault) Wait(ctx context.Context, notice func(string)) error {
	return f.session.Wait(ctx, notice)
}

// Close ends the fault, and returns when it has ended on all nodes.
func (f *Fault) Close() error {
	defer f.session.Close() //nolint:errcheck // nothing was written to it
	ctx, cancel := context.WithTimeout(context.Background(), faultEndTimeout)
	defer cancel()
	_, err := call[struct{}](ctx, f.client, http.MethodDelete, "/ovnd/faults/"+url.PathEscape(f.ID), nil)
	if cerrdefs.IsNotFound(err) {
		return nil // it has ended before
	}
	return err
}
