package endpoint

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ovnd/ovnd/internal/endpoint/userstack"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/netutil/eyeballs"
)

const (
	// lookupInterval is the time between two lookups of a name that may still become known.
	lookupInterval = 20 * time.Millisecond
	// maxTries is the number of backends to dial for one connection.
	maxTries = 8
)

// DialContext connects to HOST:PORT on the networks; no networks means all invited ones. network
// is "tcp" or "udp". The backends of a VIP get connections in turn. If one refuses or does not
// answer, the next is tried. The connection's RemoteAddr is the backend's.
//
// The error is a *net.OpError. It wraps ErrNoName, ErrOutside, ErrUnavailable, a syscall.Errno, the
// context's error, or an error of the guest's client.
func (n *Net) DialContext(ctx context.Context, networks []string, network, addr string) (net.Conn, error) {
	c, err := n.dial(ctx, networks, network, addr)
	if err == nil {
		return c, nil
	}
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" {
		err = op.Err
	}
	if ctx.Err() != nil && errors.Is(err, ctx.Err()) {
		err = userstack.ContextError(ctx)
	}
	return nil, &net.OpError{Op: "dial", Net: network, Addr: hostPort{network, addr}, Err: err}
}

// A hostPort is an address as the caller wrote it.
type hostPort struct{ network, addr string }

func (a hostPort) Network() string { return a.network }
func (a hostPort) String() string  { return a.addr }

func (n *Net) dial(ctx context.Context, networks []string, network, addr string) (net.Conn, error) {
	if network != "tcp" && network != "udp" {
		return nil, net.UnknownNetworkError(network)
	}
	name, port, err := splitHostPort(network, addr)
	if err != nil {
		return nil, err
	}
	snap, addrs, err := n.Resolve(ctx, networks, name)
	if err != nil {
		return nil, err
	}
	h, err := n.sharedHost(ctx, snap.ID)
	if err != nil {
		return nil, err
	}
	to := netip.AddrPortFrom(addrs[0], port)
	switch {
	case len(addrs) > 1 || !n.isVIP(snap, to.Addr()):
		c, _, err := dialFirst(ctx, h, network, addrs, port)
		return c, err
	case network == "udp":
		return n.dialVIPDatagrams(ctx, h, to)
	default:
		return n.dialVIPStream(ctx, h, to)
	}
}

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

// Resolve returns the addresses of a name or an IP address, in random order, and their network.
// On a network that its manager has just joined it waits until the names are known. Errors wrap
// ErrNoName, ErrOutside or ErrUnavailable, unless the networks cannot be used.
func (n *Net) Resolve(ctx context.Context, networks []string, name string) (*directory.Snapshot, []netip.Addr, error) {
	for {
		s, err := n.scope(ctx, networks)
		if err != nil {
			return nil, nil, err
		}
		if addr, err := netip.ParseAddr(name); err == nil {
			snap, err := s.networkOf(addr.Unmap())
			return snap, []netip.Addr{addr.Unmap()}, err
		}
		learning := s.mayLearn(name) // before the lookup, which then sees all that was learned
		addrs, id, known := n.names.Lookup(s.forResolver(), name)
		addrs = slices.DeleteFunc(slices.Clone(addrs), netip.Addr.Is6)
		snap := n.client.Store().Load(id)
		switch {
		case len(addrs) > 0 && snap != nil:
			return snap, addrs, nil
		case !learning && known:
			return nil, nil, fmt.Errorf("%w: no task of %s accepts connections now", ErrUnavailable, name)
		case !learning:
			return nil, nil, fmt.Errorf("%w on %s", ErrNoName, s)
		}
		if err := n.pause(ctx); err != nil {
			return nil, nil, err
		}
	}
}

// pause waits between two lookups.
func (n *Net) pause(ctx context.Context) error {
	select {
	case <-time.After(lookupInterval):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-n.ctx.Done():
		return net.ErrClosed
	}
}

// mayLearn reports whether name could become known on a young network. Domains outside do not wait
// for that.
func (s scope) mayLearn(name string) bool {
	name = strings.ToLower(strings.TrimSuffix(name, "."))
	name = strings.TrimPrefix(strings.TrimPrefix(name, "tasks."), "members.")
	return slices.ContainsFunc(s, func(snap *directory.Snapshot) bool {
		return snap.Young() && !strings.Contains(strings.TrimSuffix(name, "."+strings.ToLower(snap.Name)), ".")
	})
}

// dialFirst dials the addresses in order, each after the one before has failed or has had a head
// start, and returns the first connection with the index of its address.
func dialFirst(ctx context.Context, h *host, network string, addrs []netip.Addr, port uint16) (c net.Conn, index int, err error) {
	if len(addrs) == 1 || network == "udp" {
		c, err = h.stack.DialContext(ctx, network, netip.AddrPortFrom(addrs[0], port))
		return c, 0, err
	}
	type try struct {
		net.Conn
		index int
	}
	ways := make([]eyeballs.Way[try], min(len(addrs), maxTries))
	for i := range ways {
		ways[i] = func(ctx context.Context) (try, error) {
			c, err := h.stack.DialContext(ctx, network, netip.AddrPortFrom(addrs[i], port))
			return try{c, i}, err
		}
	}
	first, err := eyeballs.First(ctx, ways...)
	return first.Conn, first.index, err
}
