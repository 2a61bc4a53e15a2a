package proxies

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

	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/endpoint/sessions"
	"github.com/ovnd/ovnd/netstack/proxy"
	"github.com/ovnd/ovnd/node/overlay"
)

// lookupInterval is the time between two lookups of a name on a network that was
// just joined and may not know all names yet.
const lookupInterval = 50 * time.Millisecond

// An overlayDialer opens connections for programs outside of sandboxes. It connects to
// names and addresses of overlay networks from an endpoint there, and to all others
// from the machine itself, under the rules of the gateway bridge. It implements
// proxy.Dialer.
type overlayDialer struct {
	endpoints *nodeEndpoints
	hosts     HostsFunc
}

// A HostsFunc returns the endpoints to connect from, one per network, in the order of name
// lookups. An endpoint stays open as long as it has connections.
type HostsFunc func(ctx context.Context) ([]DialHost, error)

// A DialHost is an endpoint to connect from.
type DialHost struct {
	*overlay.StackHost
	NetworkID, Network string
	Internal           bool
}

var _ proxy.Dialer = (*overlayDialer)(nil)

// DialContext implements proxy.Dialer.
func (d *overlayDialer) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	name, port, err := sessions.SplitTarget(addr)
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %w", addr, proxy.ErrNoName, err)
	}
	hosts, err := d.hosts(ctx)
	if err != nil {
		return nil, err
	}
	c := dialRequest{d: d, hosts: hosts, network: network, name: name, port: port}
	if ip, err := netip.ParseAddr(name); err == nil {
		return c.dialAddr(ctx, ip.Unmap())
	}
	return c.dialName(ctx)
}

// A dialRequest is a request for one connection.
type dialRequest struct {
	d       *overlayDialer
	hosts   []DialHost
	network string // "tcp" or "udp"
	name    string
	port    uint16
}

func (c *dialRequest) String() string { return net.JoinHostPort(c.name, strconv.Itoa(int(c.port))) }

// dialAddr connects to an address, on its overlay network or outside. It fails
// while the subnets of a network are unknown: traffic for an encrypted network
// must not leave in clear text.
func (c *dialRequest) dialAddr(ctx context.Context, ip netip.Addr) (net.Conn, error) {
	for _, h := range c.hosts {
		snap := c.d.endpoints.overlay.Store.Load(h.NetworkID)
		if snap == nil {
			return nil, fmt.Errorf("%s: the proxy is joining or leaving a network: try again", c)
		}
		if snap.Contains(ip) {
			return c.dialEach(ctx, []netip.Addr{ip}, h.DialContext)
		}
	}
	return c.dialOutside(ctx, []netip.Addr{ip})
}

// dialName connects to a name. Like the resolver of sandboxes, it asks the machine's
// resolver for names that no network knows. For a name without dots it first gives
// newly joined networks time to learn their names.
func (c *dialRequest) dialName(ctx context.Context) (net.Conn, error) {
	askedOutside := false
	for {
		young := c.young() // before the lookup, which then sees everything that a network learns until here
		addrs, h, known := c.lookup()
		if len(addrs) > 0 {
			return c.dialEach(ctx, addrs, h.DialContext)
		}
		if !known && (!young || strings.Contains(c.name, ".")) && !askedOutside {
			askedOutside = true
			addrs, err := c.lookupOutside(ctx)
			if err == nil {
				return c.dialOutside(ctx, addrs)
			}
			if !young || !errors.Is(err, proxy.ErrNoName) {
				return nil, err
			}
		}
		if !young {
			return nil, c.unknown(known)
		}
		select {
		case <-time.After(lookupInterval):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (c *dialRequest) unknown(known bool) error {
	if known {
		return fmt.Errorf("%s: %w: no endpoint of that name accepts connections now", c, proxy.ErrUnavailable)
	}
	return fmt.Errorf("%s: %w on %s", c, proxy.ErrNoName, c.networks())
}

func (c *dialRequest) networks() string {
	if len(c.hosts) == 0 {
		return "any network"
	}
	names := make([]string, len(c.hosts))
	for i, h := range c.hosts {
		names[i] = h.Network
	}
	return "network " + strings.Join(names, ", ")
}

// lookup asks the networks for the name.
func (c *dialRequest) lookup() (addrs []netip.Addr, at DialHost, known bool) {
	ids := make([]string, len(c.hosts))
	for i, h := range c.hosts {
		ids[i] = h.NetworkID
	}
	addrs, id, known := c.d.endpoints.overlay.Names.Lookup(resolver.Scope{Networks: ids}, c.name)
	if i := slices.Index(ids, id); i >= 0 {
		at = c.hosts[i]
	}
	return addrs, at, known
}

// young reports whether a network was joined so recently that it may not know all
// names.
func (c *dialRequest) young() bool {
	return slices.ContainsFunc(c.hosts, func(h DialHost) bool {
		snap := c.d.endpoints.overlay.Store.Load(h.NetworkID)
		return snap != nil && snap.Young()
	})
}

// internal reports whether all networks are --internal, which forbids connections
// to the outside world.
func (c *dialRequest) internal() bool {
	return len(c.hosts) > 0 && !slices.ContainsFunc(c.hosts, func(h DialHost) bool { return !h.Internal })
}

func (c *dialRequest) lookupOutside(ctx context.Context) ([]netip.Addr, error) {
	if c.internal() {
		return nil, c.unknown(false)
	}
	if slices.ContainsFunc(c.hosts, func(h DialHost) bool { return c.d.endpoints.overlay.Store.Load(h.NetworkID) == nil }) {
		return nil, fmt.Errorf("%s: the proxy is joining or leaving a network: try again", c) // it may know the name
	}
	return sessions.LookupOutside(ctx, c.name, c.unknown(false))
}

func (c *dialRequest) dialEach(ctx context.Context, addrs []netip.Addr, dial sessions.AddrDialer) (net.Conn, error) {
	conn, err := sessions.DialEach(ctx, c.network, addrs, c.port, dial)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", c, err)
	}
	return conn, nil
}

// dialOutside connects from the machine to an address that sandboxes may reach,
// too.
func (c *dialRequest) dialOutside(ctx context.Context, addrs []netip.Addr) (net.Conn, error) {
	m, err := c.d.endpoints.membership()
	if err != nil {
		return nil, err
	}
	if c.internal() {
		return nil, fmt.Errorf("%s: %w: %s is --internal", c, proxy.ErrForbidden, c.networks())
	}
	protocol := encap.ProtocolTCP
	if c.network == "udp" {
		protocol = encap.ProtocolUDP
	}
	permitted := slices.DeleteFunc(slices.Clone(addrs), func(a netip.Addr) bool {
		_, ok := m.Permits(protocol, netip.AddrPortFrom(a.Unmap(), c.port))
		return !ok
	})
	if len(permitted) == 0 {
		return nil, fmt.Errorf("%s: %w: it is neither an address of %s nor one outside that the proxy may reach", c, proxy.ErrForbidden, c.networks())
	}
	return c.dialEach(ctx, permitted, func(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error) {
		target, _ := m.Permits(protocol, to) // it was permitted
		return new(net.Dialer).DialContext(ctx, network, target.String())
	})
}
