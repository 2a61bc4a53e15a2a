package endpoint

import (
	"context"
	"net"
)

// An Exposed is an address on a network whose ports lead to programs of this machine.
type Exposed struct{ host *host }

// Expose forwards the connections and datagrams of port to dial, until Close. If dial fails, the client
// is refused. Expose owns port from now on, even after an error. name is the port's DNS name, and may be empty. ctx
// limits only this call.
func (s *Stacks) Expose(ctx context.Context, port Port, name string, dial func(ctx context.Context, network string, port uint16) (net.Conn, error)) (*Exposed, error) {
	h, err := s.newHost(port)
	if err != nil {
		return nil, err
	}
	h.stack.Forward(dial)
	if name != "" {
		if err := s.announce(ctx, h, name); err != nil {
			h.close()
			return nil, err
		}
	}
	return &Exposed{h}, nil
}

// Active returns the number of open connections and UDP flows.
func (e *Exposed) Active() int { return e.host.stack.Forwarded() }

// HasConnections reports whether a TCP connection is open.
func (e *Exposed) HasConnections() bool { return e.host.stack.ForwardsTCP() }

// Done is closed when the address is lost or closed.
func (e *Exposed) Done() <-chan struct{} { return e.host.ctx.Done() }

// Close resets the connections and releases the address with its name. If the address was lost earlier, Close returns
// the cause.
func (e *Exposed) Close() (lost error) {
	e.host.close()
	return e.host.lost
}
