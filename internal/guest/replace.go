package guest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/tcp/liveness"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// Replaceable describes a service whose place the guest may take.
type Replaceable struct {
	Service  string
	Networks []string // names of those of its networks that the invitation has
	Env      []string // NAME=VALUE
}

// Replaceable returns an error if the guest may not take a service's place, or somebody else has.
func (c *Client) Replaceable(ctx context.Context, service string) (Replaceable, error) {
	t, err := targetOf(c.request(ctx, &wire.Message{Inquire: &wire.Replace{Service: service}}))
	if err != nil {
		return Replaceable{}, err
	}
	return Replaceable{Service: t.Service, Networks: printable(t.Networks), Env: t.Env}, nil
}

func targetOf(m *wire.Message, err error) (*wire.Target, error) {
	switch {
	case err != nil:
		return nil, err
	case m.Target == nil:
		return nil, fmt.Errorf("%w: the manager's answer names no service", wire.ErrProtocol)
	}
	m.Target.Service = wire.Printable(m.Target.Service)
	return m.Target, nil
}

// A Replacement makes connections to a service arrive at an endpoint, at the ports that their clients
// ask for. The tasks serve while the guest is silent, and the next connection takes their place again.
type Replacement struct {
	c        *Client
	endpoint *Endpoint    // nil for an instance
	direct   []*Endpoint  // its addresses
	target   *wire.Target // the first answer
	service  string
	instance bool // it serves beside the tasks
	warning  string
	done     chan struct{}
	err      error // guarded by the client's mutex

	requesting sync.Mutex // held during a request, so that the manager gets the latest ports last
	ports      *wire.Ports
	state      wire.State // of an instance
	told       *session   // has these ports and this state; nil: none
}

// ReplacePorts takes a service's place at some ports. The tasks keep the other ports, and get the TCP
// connections that the endpoint refuses.
func (e *Endpoint) ReplacePorts(ctx context.Context, service string, ports wire.Ports) (*Replacement, error) {
	return e.c.start(ctx, &Replacement{endpoint: e, service: service, ports: &ports})
}

// start asks the manager for r, and makes later connections resume it.
func (c *Client) start(ctx context.Context, r *Replacement) (*Replacement, error) {
	r.c, r.done = c, make(chan struct{})
	r.requesting.Lock()
	t, err := targetOf(c.request(ctx, r.messageLocked()))
	r.requesting.Unlock()
	if err != nil {
		return nil, err
	}
	r.target, r.service, r.warning = t, t.Service, wire.Printable(t.Warning)
	if err := r.addDirectEndpoints(); err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.final:
		return nil, c.err
	case r.endpoint != nil && r.endpoint.err != nil:
		return nil, r.endpoint.err
	case c.replacements[r.service] != nil:
		return nil, cerrdefs.ErrConflict.WithMessage(fmt.Sprintf("this guest has replaced service %s already: stop that program first", r.service))
	}
	c.replacements[r.service] = r
	c.indexLocked()
	if s := c.ready.Load(); s != nil {
		wakeup.Signal(s.suspect) // the keep-alives get more frequent
	}
	return r, nil
}

// messageLocked returns the request that starts or updates r.
func (r *Replacement) messageLocked() *wire.Message {
	req := wire.Replace{Service: r.service, Ports: *r.ports}
	if r.endpoint != nil {
		req.Endpoint = r.endpoint.key
	}
	if r.instance {
		return &wire.Message{Serve: &wire.Serve{Replace: req, State: r.state, Direct: true}}
	}
	return &wire.Message{Replace: &req}
}

// SetPorts changes the ports that lead to the endpoint.
func (r *Replacement) SetPorts(ctx context.Context, ports wire.Ports) {
	r.requesting.Lock()
	r.ports, r.told = &ports, nil
	r.requesting.Unlock()
	if s := r.c.ready.Load(); s != nil && r.Err() == nil {
		_ = r.resume(ctx, s) // if it fails, the replacement ends or the next connection repeats it
	}
}

// Warning returns a remark of the manager for the user, or "".
func (r *Replacement) Warning() string { return r.warning }

// Done returns a channel that is closed when the replacement has ended.
func (r *Replacement) Done() <-chan struct{} { return r.done }

// Err returns why Done is closed, or nil.
func (r *Replacement) Err() error {
	c := r.c
	c.mu.Lock()
	defer c.mu.Unlock()
	return r.err
}

// Close lets the service's tasks serve again.
func (r *Replacement) Close() {
	s := r.c.ready.Load()
	if !r.end(net.ErrClosed) || s == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), goodbyeTimeout)
	defer cancel()
	s.link.Flush(goodbyeTimeout / 2) // the last packets of an instance
	// If it fails the connection is dead, and that ends the replacement too.
	_, _ = s.request(ctx, &wire.Message{Restore: &wire.Replace{Service: r.service}})
}

// end reports whether the replacement had not ended before.
func (r *Replacement) end(reason error) bool {
	c := r.c
	c.mu.Lock()
	defer c.mu.Unlock()
	if r.err != nil {
		return false
	}
	c.dropReplacementLocked(r, reason)
	return true
}

func (c *Client) dropReplacementLocked(r *Replacement, reason error) {
	r.err = reason
	close(r.done)
	delete(c.replacements, r.service)
	for _, e := range r.direct {
		if e.err == nil {
			c.dropEndpointLocked(e, reason)
		}
	}
	c.indexLocked()
}

// keepAlive returns the time between two pings.
func (c *Client) keepAlive() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.replacements) > 0 {
		return wire.ReplacingKeepAlive
	}
	return wire.KeepAlive
}

// resumeReplacements takes the services' places on a new connection. One that somebody else has taken
// meanwhile is lost.
func (c *Client) resumeReplacements(ctx context.Context, s *session) {
	for _, r := range c.allReplacements() {
		err := r.resume(ctx, s)
		for cerrdefs.IsUnavailable(err) && r.Err() == nil && backoff.Sleep(ctx, liveness.MaxPause) { // raft elects a leader
			err = r.resume(ctx, s)
		}
		if _, refused := errors.AsType[*wire.Error](err); refused && ctx.Err() == nil {
			r.end(err)
		}
	}
}

func (c *Client) allReplacements() []*Replacement {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Values(c.replacements))
}

// resume sends the ports and the state, unless the session has them already.
func (r *Replacement) resume(ctx context.Context, s *session) error {
	r.requesting.Lock()
	defer r.requesting.Unlock()
	if r.told == s {
		return nil
	}
	t, err := targetOf(s.request(ctx, r.messageLocked()))
	switch {
	case err != nil:
		return err
	case r.Err() != nil: // closed meanwhile
		return s.link.Write(&wire.Message{Restore: &wire.Replace{Service: r.service}})
	case !slices.Equal(t.Addrs, r.target.Addrs) || !slices.Equal(t.Ports, r.target.Ports):
		r.end(errors.New("its addresses or ports have changed while the sidecar had no manager"))
	}
	r.told = s
	return nil
}
