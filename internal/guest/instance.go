package guest

import (
	"context"
	"errors"
	"fmt"

	"github.com/ovnd/ovnd/internal/guest/wire"
)

// Servable describes a sidecar service. It returns an error if the guest may not be an instance of it.
func (c *Client) Servable(ctx context.Context, service string) (*wire.Target, error) {
	return targetOf(c.request(ctx, &wire.Message{Serve: &wire.Serve{Service: service}}))
}

// Serve makes the guest an instance of a service that [Client.Servable] has described, at some ports. The instance gets
// connections once [Replacement.SetState] has made it ready. They arrive at the endpoints, which the caller closes first.
func (c *Client) Serve(ctx context.Context, t *wire.Target, ports wire.Ports) (*Replacement, []*Endpoint, error) {
	r := &Replacement{service: t.Service, instance: true, ports: &ports}
	_, err := c.start(ctx, r)
	return r, r.direct, err
}

// addDirectEndpoints gives an instance an endpoint for each of its addresses.
func (r *Replacement) addDirectEndpoints() error {
	if r.endpoint != nil {
		return nil
	}
	if n := len(r.target.Addrs); n == 0 || n > wire.MaxEndpoints {
		return fmt.Errorf("the manager has given the instance %d addresses: a sidecar's service can have 1 to %d networks", n, wire.MaxEndpoints)
	}
	for _, a := range r.target.Addrs {
		r.direct = append(r.direct, &Endpoint{c: r.c, addr: a.Addr, mtu: min(max(a.MTU, minMTU), wire.MTU), done: make(chan struct{})})
	}
	return nil
}

// resumeInstances resumes the instances before a session carries packets, so that a connected guest serves. It returns
// an error if the guest should keep the link that it has. Otherwise an instance that the manager refuses ends.
func (c *Client) resumeInstances(ctx context.Context, s *session) error {
	for _, r := range c.allReplacements() {
		if !r.instance {
			continue
		}
		err := r.resume(ctx, s)
		if refusal, ok := errors.AsType[*wire.Error](err); ok && !s.hasLink {
			r.end(refusal)
		} else if err != nil {
			return err
		}
	}
	return nil
}

// SetState says whether an instance gets new connections. The instance ends if the manager refuses.
func (r *Replacement) SetState(ctx context.Context, state wire.State) {
	r.requesting.Lock()
	r.state, r.told = state, nil
	r.requesting.Unlock()
	s := r.c.ready.Load()
	if s == nil || r.Err() != nil {
		return // the next connection sends the state
	}
	if refusal, ok := errors.AsType[*wire.Error](r.resume(ctx, s)); ok && s == r.c.latest.Load() {
		r.end(refusal)
		_ = s.link.Write(&wire.Message{Restore: &wire.Replace{Service: r.service}}) // a dead connection ends it too
	}
}
