package endpoint

import (
	"context"
	"net"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// ExposeConfig describes an [Exposed].
type ExposeConfig struct {
	// Network is a name, ID or prefix. Empty means the only invited network, or with Replace
	// the first one that the service is on.
	Network string
	Name    string // the DNS name; empty: none
	Replace bool   // Name is a service, whose connections arrive instead of at its tasks
	// Dial connects to the program that serves a port. network is "tcp" or "udp". If it
	// fails, the client is refused.
	Dial func(ctx context.Context, network string, port uint16) (net.Conn, error)
}

// An Exposed is an address on a network whose ports lead to programs of this machine.
type Exposed struct {
	host        *host
	replacement *guest.Replacement // may be nil
	network     string
	done        chan struct{}
	err         error // set before done is closed
}

// Expose attaches a new address, and forwards its connections and datagrams until Close. ctx is
// only for the start.
func (n *Net) Expose(ctx context.Context, cfg ExposeConfig) (*Exposed, error) {
	snap, err := n.exposedNetwork(ctx, cfg)
	if err != nil {
		return nil, err
	}
	h, err := n.attach(ctx, snap.ID)
	if err != nil {
		return nil, err
	}
	h.stack.Forward(cfg.Dial)
	e := &Exposed{host: h, network: snap.Name, done: make(chan struct{})}
	switch {
	case cfg.Replace:
		e.replacement, err = h.endpoint.Replace(ctx, cfg.Name)
	case cfg.Name != "":
		err = n.announce(ctx, h, cfg.Name)
	}
	if err != nil {
		h.close()
		return nil, err
	}
	if !n.start(e.run) {
		e.run() // closes it at once
		return nil, net.ErrClosed
	}
	return e, nil
}

func (n *Net) exposedNetwork(ctx context.Context, cfg ExposeConfig) (*directory.Snapshot, error) {
	if !cfg.Replace || cfg.Network != "" {
		return n.client.Network(ctx, cfg.Network)
	}
	all, err := n.scope(ctx, nil)
	if err != nil {
		return nil, err
	}
	// If none has the service, the manager's refusal says why.
	i := slices.IndexFunc(all, func(snap *directory.Snapshot) bool {
		return slices.ContainsFunc(n.client.Services(snap.ID), func(s guest.Service) bool {
			return s.Name == cfg.Name || slices.Contains(s.Aliases, cfg.Name)
		})
	})
	return all[max(i, 0)], nil
}

// run waits for the end of the host or the replacement, and closes both.
func (e *Exposed) run() {
	defer close(e.done)
	var restored <-chan struct{}
	if e.replacement != nil {
		restored = e.replacement.Done()
	}
	select {
	case <-restored:
		e.err = e.replacement.Err()
	case <-e.host.ctx.Done():
	}
	if e.replacement != nil {
		e.replacement.Close()
	}
	e.host.close()
	if e.host.lost != nil {
		e.err = e.host.lost
	}
}

// Addr returns the address.
func (e *Exposed) Addr() netip.Addr { return e.host.stack.Addr() }

// NetworkName returns the name of the address's network.
func (e *Exposed) NetworkName() string { return e.network }

// Warning returns the manager's warning about the replacement, or "".
func (e *Exposed) Warning() string {
	if e.replacement == nil {
		return ""
	}
	return e.replacement.Warning()
}

// Active returns the number of open connections and UDP flows.
func (e *Exposed) Active() int { return e.host.stack.Forwarded() }

// Done is closed when the address or the replacement is lost, and after Close.
func (e *Exposed) Done() <-chan struct{} { return e.done }

// Err returns why Done is closed. It is nil before that, and after Close.
func (e *Exposed) Err() error {
	select {
	case <-e.done:
		return e.err
	default:
		return nil
	}
}

// Close resets the connections, withdraws the name or the replacement, and releases the address.
func (e *Exposed) Close() {
	e.host.cancel()
	<-e.done
}
