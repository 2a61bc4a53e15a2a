package daemon

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/endpoint"
	"github.com/ovnd/ovnd/internal/endpoint/sessions"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/netstack/proxy"
)

const (
	// dialTimeout limits a connection on a network, with the wait for a manager and for names.
	dialTimeout = 15 * time.Second
	// youngInterval is the time between two looks at a network that may not know all names yet.
	youngInterval = 50 * time.Millisecond
)

// networks are those of one session. They implement [sessions.Networks].
type networks struct {
	b     *Backend
	terms []string // empty: all invited ones
}

func (b *Backend) networks(terms []string) sessions.Networks { return networks{b, terms} }

// Close does nothing: all sessions share the guest's addresses.
func (networks) Close() {}

// Attach attaches to the named networks, or to the only one. Of several that the user did not name,
// each gets an address when it is first used.
func (n networks) Attach(ctx context.Context) error {
	names, err := n.b.net.Networks(ctx, n.terms)
	if err == nil && (len(n.terms) > 0 || len(names) == 1) {
		_, err = n.b.net.Warm(ctx, n.terms)
	}
	return err
}

// Names returns the networks' names, and the terms that mean none.
func (n networks) Names() []string {
	if len(n.terms) == 0 {
		return append([]string{}, n.b.client.Status().Networks...)
	}
	names, all := slices.Clone(n.terms), n.b.client.Store().Networks()
	for i, term := range n.terms {
		snap, found, _ := directory.FindNetwork(all, term, func(s *directory.Snapshot) (id, name string) { return s.ID, s.Name })
		if found {
			names[i] = snap.Name
		}
	}
	return names
}

// Snapshots returns those of the networks, when they know their names.
func (n networks) Snapshots(ctx context.Context) ([]*directory.Snapshot, error) {
	for {
		snaps, err := n.current(ctx)
		if err != nil || !slices.ContainsFunc(snaps, (*directory.Snapshot).Young) {
			return snaps, err
		}
		select {
		case <-time.After(youngInterval):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (n networks) current(ctx context.Context) ([]*directory.Snapshot, error) {
	names, err := n.b.net.Networks(ctx, n.terms)
	if err != nil {
		return nil, err
	}
	snaps := make([]*directory.Snapshot, len(names))
	for i, name := range names {
		snaps[i], err = n.b.client.Network(ctx, name)
		if err != nil {
			return nil, err
		}
	}
	return snaps, nil
}

// DialContext connects on the networks, or from the machine if the host is on none of them.
func (n networks) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	name, port, err := sessions.SplitTarget(addr)
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %w", addr, proxy.ErrNoName, err)
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := n.b.net.DialContext(ctx, n.terms, network, addr)
	if op, ok := errors.AsType[*net.OpError](err); ok {
		err = proxyError(op.Err)
	}
	if errors.Is(err, endpoint.ErrNoName) || errors.Is(err, endpoint.ErrOutside) {
		conn, err = n.dialOutside(ctx, network, name, port, err)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", addr, err)
	}
	return conn, nil
}

// dialOutside connects from the machine, as a node does: not from --internal networks, and not to the
// machine's loopback or link-local addresses. unknown is the error of the networks.
func (n networks) dialOutside(ctx context.Context, network, name string, port uint16, unknown error) (net.Conn, error) {
	snaps, err := n.current(ctx)
	if err != nil {
		return nil, err
	}
	on := "network " + strings.Join(n.Names(), ", ")
	internal := !slices.ContainsFunc(snaps, func(s *directory.Snapshot) bool { return !s.Internal })
	addr, notAddr := netip.ParseAddr(name)
	addrs := []netip.Addr{addr}
	switch {
	case internal && notAddr != nil:
		return nil, unknown
	case internal:
		return nil, fmt.Errorf("%w: %s is --internal", proxy.ErrForbidden, on)
	case notAddr != nil:
		addrs, err = sessions.LookupOutside(ctx, name, unknown)
		if err != nil {
			return nil, err
		}
	}
	addrs = slices.DeleteFunc(addrs, func(a netip.Addr) bool { return !n.b.isOutside(a.Unmap()) })
	if len(addrs) == 0 {
		return nil, fmt.Errorf("%w: it is neither an address of %s nor one outside that the proxy may reach", proxy.ErrForbidden, on)
	}
	return sessions.DialEach(ctx, network, addrs, port, func(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, to.String())
	})
}

// isOutside reports whether a is the address of another machine, and on none of the guest's networks.
func (b *Backend) isOutside(a netip.Addr) bool {
	onNetwork := slices.ContainsFunc(b.client.Store().Networks(), func(s *directory.Snapshot) bool { return s.Contains(a) })
	thisNetwork := a.Is4() && a.As4()[0] == 0 // 0.0.0.0/8
	return a.IsGlobalUnicast() && a.Zone() == "" && !thisNetwork && !onNetwork
}

// proxyError adds the error of package proxy that selects the reply for an error of guestnet.
func proxyError(err error) error {
	switch {
	case errors.Is(err, endpoint.ErrNoName):
		return classError{err, proxy.ErrNoName}
	case errors.Is(err, endpoint.ErrUnavailable), cerrdefs.IsUnavailable(err):
		return classError{err, proxy.ErrUnavailable}
	case errors.Is(err, guest.ErrEnded):
		return classError{err, proxy.ErrForbidden}
	}
	return err
}

// A classError has the text of its first error, and wraps both.
type classError struct{ err, class error }

func (e classError) Error() string   { return e.err.Error() }
func (e classError) Unwrap() []error { return []error{e.err, e.class} }
