package endpoint

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"syscall"

	"github.com/ovnd/ovnd/internal/host/neterr"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/eyeballs"
	"github.com/ovnd/ovnd/netstack/userstack"
)

// Dial connects to a port of a name or an IP address. network is "tcp" or "udp". If one of several
// addresses refuses or does not answer, the next is tried.
//
// The error wraps one of package neterr, a syscall.Errno, the context's error, or an error of the
// Networks.
func (e *Endpoint) Dial(ctx context.Context, network, name string, port uint16) (net.Conn, error) {
	if network != "tcp" && network != "udp" {
		return nil, net.UnknownNetworkError(network)
	}
	observe := func(c net.Conn, err error) (net.Conn, error) {
		if e.DialedOutside != nil {
			c = e.DialedOutside(ctx, network, name, port, c, err)
		}
		return c, err
	}
	t, err := e.Locate(ctx, name)
	if err != nil {
		return observe(nil, err)
	}
	if e.DialTimeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, e.DialTimeout)
		defer cancel()
	}
	if t.Network == nil {
		return observe(e.dialOutside(ctx, network, t.Addrs, port))
	}
	c, err := e.dialTarget(ctx, network, t, port)
	if errors.Is(err, errAddressLost) {
		// A guest learns that it has lost its address only when it next talks to a manager. After a freeze or a long sleep,
		// that happens during this dial. The directory is out of date too, so resolve the name again.
		if t, err = e.Locate(ctx, name); err == nil && t.Network != nil {
			return e.dialTarget(ctx, network, t, port)
		}
		return nil, cmp.Or(err, neterr.ErrNoName)
	}
	return c, err
}

// dialTarget connects to a target on a network.
func (e *Endpoint) dialTarget(ctx context.Context, network string, t Target, port uint16) (net.Conn, error) {
	h, err := e.Networks.Host(ctx, t.Network.ID)
	if err != nil {
		return nil, err
	}
	otherFamily := func(a netip.Addr) bool { return a.Is4() != h.Addr().Is4() }
	if slices.ContainsFunc(t.Addrs, func(a netip.Addr) bool { return !otherFamily(a) }) {
		t.Addrs = slices.DeleteFunc(t.Addrs, otherFamily)
	}
	return dialInside(ctx, h, network, t.Addrs, port)
}

// dialInside connects from a host to the first address that answers. If a rule refuses the connection, the
// error names that rule.
func dialInside(ctx context.Context, h Host, network string, addrs []netip.Addr, port uint16) (net.Conn, error) {
	c, err := eyeballs.FirstOf(ctx, addrs, func(ctx context.Context, addr netip.Addr) (net.Conn, error) {
		return h.DialContext(ctx, network, netip.AddrPortFrom(addr, port))
	})
	mayBeDenied := err == nil && network == "udp"
	if mayBeDenied || neterr.Is(err, syscall.ECONNREFUSED) { // UDP would fail at its first read
		if denied := Denial(ctx, h, network, netip.AddrPortFrom(addrs[0], port)); denied != nil {
			if c != nil {
				_ = c.Close()
			}
			return nil, denied
		}
	}
	if first, ok := errors.AsType[*net.OpError](err); ok {
		return nil, first // the tasks of a service fail alike, and there may be hundreds
	}
	return c, err
}

// outside returns the fallback for names and addresses outside of the networks. It asks the machine's
// resolver at most once.
func (e *Endpoint) outside(ctx context.Context, name string) fallback {
	asked := false
	return func(s scope, unknown error) (Target, error) {
		addr, notAddr := netip.ParseAddr(name)
		switch {
		case e.Egress == nil, asked, notAddr != nil && !e.resolvesOutside(s):
			return Target{}, unknown
		case s.internal():
			return Target{}, fmt.Errorf("%w: %s is --internal", neterr.ErrForbidden, s)
		case notAddr == nil:
			return Target{Addrs: []netip.Addr{addr}}, nil
		}
		asked = true
		addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", name)
		if dns, ok := errors.AsType[*net.DNSError](err); ok && !dns.IsTemporary && !dns.IsTimeout {
			return Target{}, unknown
		}
		if err != nil {
			return Target{}, fmt.Errorf("%w, and this machine's resolver does not answer: %w", unknown, err)
		}
		return Target{Addrs: addrs}, nil
	}
}

// dialOutside connects from the machine to one of the addresses that the egress permits.
func (e *Endpoint) dialOutside(ctx context.Context, network string, addrs []netip.Addr, port uint16) (net.Conn, error) {
	var ways []eyeballs.Way[net.Conn]
	for _, addr := range addrs {
		if to, ok := e.Egress(network, netip.AddrPortFrom(addr.Unmap(), port)); ok {
			ways = append(ways, func(ctx context.Context) (net.Conn, error) {
				return budget.Proxy.Dialer().DialContext(ctx, network, to.String())
			})
		}
	}
	if len(ways) > 0 {
		return eyeballs.First(ctx, ways...)
	}
	s, err := e.scope(ctx)
	if err != nil {
		return nil, err
	}
	for _, addr := range addrs {
		if snap, err := s.networkOf(addr.Unmap()); err == nil {
			overlap := fmt.Sprintf("the outside address %s is in the subnet of network %s: create that network with another --subnet", addr.Unmap(), snap.Name)
			if e.Warn != nil {
				e.Warn(overlap) // a client of SOCKS learns no reason
			}
			return nil, fmt.Errorf("%w: %s", neterr.ErrForbidden, overlap)
		}
	}
	return nil, fmt.Errorf("%w: the address is not on %s, and the proxy may not reach it outside", neterr.ErrForbidden, s)
}

// DialContext is [Endpoint.Dial] with the address and the errors of package net: address is HOST:PORT,
// and the error is a *net.OpError.
func (e *Endpoint) DialContext(ctx context.Context, network, address string) (c net.Conn, err error) {
	name, port, err := splitHostPort(network, address)
	if err == nil {
		c, err = e.Dial(ctx, network, name, port)
	}
	if err == nil {
		return c, nil
	}
	if ctx.Err() != nil && errors.Is(err, ctx.Err()) {
		err = userstack.ContextError(ctx)
	}
	return nil, opError("dial", network, address, err)
}

// opError returns err as an error about the address that the caller wrote.
func opError(op, network, address string, err error) error {
	if inner, ok := errors.AsType[*net.OpError](err); ok && inner.Op == op {
		err = inner.Err
	}
	return &net.OpError{Op: op, Net: network, Addr: hostPort{network, address}, Err: err}
}

type hostPort struct{ network, addr string }

func (a hostPort) Network() string { return a.network }
func (a hostPort) String() string  { return a.addr }

// splitHostPort parses HOST:PORT. The port is a number or a name such as "http".
func splitHostPort(network, addr string) (host string, port uint16, err error) {
	host, portText, err := net.SplitHostPort(addr)
	if err != nil {
		return "", 0, err
	}
	if number, err := strconv.ParseUint(portText, 10, 16); err == nil {
		return host, uint16(number), nil
	}
	number, err := (&net.Resolver{PreferGo: true}).LookupPort(context.Background(), network, portText) // asks no server
	return host, uint16(number), err
}
