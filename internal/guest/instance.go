package guest

import (
	"context"
	"errors"

	"github.com/ovnd/ovnd/internal/guest/wire"
)

// Servable describes a sidecar service. It returns an error if the guest may not be an instance of it.
func (c *Client) Servable(ctx context.Context, service string) (*wire.Target, error) {
	return targetOf(c.request(ctx, &wire.Message{Serve: &wire.Serve{Replace: wire.Replace{Service: service}}}))
}

// Serve makes the endpoint an instance of a sidecar service, at some ports. The instance gets connections once
// [Replacement.SetState] has made it ready.
func (e *Endpoint) Serve(ctx context.Context, service string, ports wire.Ports) (*Replacement, error) {
	return e.start(ctx, &Replacement{endpoint: e, service: service, instance: true, ports: &ports, done: make(chan struct{})})
}

// SetState says whether an instance gets new connections. The instance ends if the manager refuses.
func (r *Replacement) SetState(ctx context.Context, state wire.State) {
	r.requesting.Lock()
	r.state = state
	r.requesting.Unlock()
	s := r.endpoint.c.ready.Load()
	if s == nil || r.Err() != nil {
		return // the next connection sends the state
	}
	if refusal, ok := errors.AsType[*wire.Error](r.resume(ctx, s)); ok {
		r.end(refusal)
		_ = s.link.Write(&wire.Message{Restore: &wire.Replace{Service: r.service}}) // a dead connection ends it too
	}
}
