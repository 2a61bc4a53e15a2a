// Package endpoint connects programs that have no network interface: a node's proxies and forwards,
// the guests' daemons, and package ovnet. It builds for every system.
//
// An [Endpoint] turns a name into a connection. It resolves the name as sandboxes do (resolve.go), and dials from a
// [Host] on that network (dial.go). There are two kinds of hosts:
//
//   - [Stacks] runs a portable TCP/IP stack on each packet [Port] (host.go). It balances VIPs itself
//     (vip.go), listens (listen.go) and exposes programs (expose.go). Guests use it.
//   - A Linux node uses netstack.Host, which is faster and leaves VIPs to the switch.
package endpoint

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/host/neterr"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A Host is one address on a network, with its TCP/IP stack.
type Host interface {
	Addr() netip.Addr
	// DialContext connects to an endpoint or a VIP of the network. network is "tcp" or "udp".
	DialContext(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error)
	// Ping sends one echo request of size bytes, IP header included, and returns the time until the
	// answer. It returns syscall.ETIMEDOUT at the deadline of ctx.
	Ping(ctx context.Context, to netip.Addr, size int) (time.Duration, error)
	// Explain names the rule that refuses flows to an address, or returns "". protocol is the number in the IP header.
	Explain(ctx context.Context, protocol uint8, to netip.AddrPort) string
}

// Networks are the networks that one program may use.
type Networks interface {
	// Snapshots returns their current directories, in the order of name lookups. It fails while one
	// is missing: a name or address of that network must not lead anywhere else.
	Snapshots(ctx context.Context) ([]*directory.Snapshot, error)
	// Host returns the address to dial from on one of them. It attaches if necessary.
	Host(ctx context.Context, networkID string) (Host, error)
	// IsDefault reports whether they are all networks of a guest whose user has named none: see [resolver.Scope.IsDefault].
	IsDefault() bool
}

// An Egress returns the address that the machine dials for a destination outside of the networks, and false if the
// destination is forbidden. network is "tcp" or "udp".
type Egress func(network string, to netip.AddrPort) (netip.AddrPort, bool)

// An Endpoint resolves and dials for one program. It has no state of its own, and all methods are safe
// for concurrent use.
type Endpoint struct {
	Networks Networks
	Names    *resolver.Server // answers from the store that has the snapshots of Networks
	// Egress lets connections leave the networks. If it is nil, nothing outside is dialed or resolved.
	Egress Egress
	// NoOutsideNames resolves names only on the networks, so only IP addresses use the Egress.
	NoOutsideNames bool
	// Warn is called for each lookup of a name that exists on several networks, or whose outside address is in a network's
	// subnet. It may be nil, and must not block.
	Warn func(text string)
	// DialedOutside gets the results of each dial that reaches no [Host]: a dial to the outside, or one whose name does not
	// resolve. It returns the connection to use, and may be nil.
	DialedOutside func(ctx context.Context, network, name string, port uint16, c net.Conn, err error) net.Conn
	// DialTimeout limits a dial from the time when the addresses are known. With 0, only the host's own timeout applies.
	DialTimeout time.Duration
}

// A scope is the networks of one call, in the order of name lookups.
type scope []*directory.Snapshot

func (e *Endpoint) scope(ctx context.Context) (scope, error) { return e.Networks.Snapshots(ctx) }

// NetworkNames returns the names of networks.
func NetworkNames(networks []*directory.Snapshot) []string {
	names := make([]string, len(networks))
	for i, snap := range networks {
		names[i] = snap.Name
	}
	return names
}

func (s scope) String() string {
	if len(s) == 0 {
		return "any network"
	}
	return "network " + strings.Join(NetworkNames(s), ", ")
}

func (e *Endpoint) resolverScope(s scope) resolver.Scope {
	ids := make([]string, len(s))
	for i, snap := range s {
		ids[i] = snap.ID
	}
	return resolver.Scope{Networks: ids, IsDefault: e.Networks.IsDefault()}
}

// young reports whether a network was joined so recently that it may not know all names.
func (s scope) young() bool { return slices.ContainsFunc(s, (*directory.Snapshot).Young) }

// internal reports whether all networks are --internal, which forbids connections to the outside.
func (s scope) internal() bool {
	return len(s) > 0 && !slices.ContainsFunc(s, func(snap *directory.Snapshot) bool { return !snap.Internal })
}

// networkOf returns the network that has addr.
func (s scope) networkOf(addr netip.Addr) (*directory.Snapshot, error) {
	for _, snap := range s {
		if snap.Contains(addr) {
			return snap, nil
		}
	}
	return nil, outsideError{s}
}

type outsideError struct{ networks scope }

func (e outsideError) Error() string { return "the address is not on " + e.networks.String() }
func (outsideError) Unwrap() error   { return neterr.ErrOutside }
