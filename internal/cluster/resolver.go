package cluster

import (
	"slices"
	"sync"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"google.golang.org/grpc"
	"google.golang.org/grpc/attributes"
	"google.golang.org/grpc/resolver"

	"github.com/ovnd/ovnd/internal/cluster/swarmkithooks"
	"github.com/ovnd/ovnd/internal/tcp/httpconnect"
)

// A managerResolver takes over the connections of SwarmKit to managers: raft's, the agent's, and those to the CA.
//
// SwarmKit dials one address, knows no proxies, and waits for TCP's backoff. But gRPC first asks the resolver of the
// target for addresses, and this one replaces the default. It gives the connection our dialer, and further addresses:
// the node's entry, and the way via a proxy if the environment names one. gRPC tries the next address if one fails, or
// has not completed TLS within 250 ms.
type managerResolver struct{ resolver.Builder }

// Build implements [resolver.Builder].
func (r managerResolver) Build(target resolver.Target, cc resolver.ClientConn, opts resolver.BuildOptions) (resolver.Resolver, error) {
	c := active.Load()
	if c == nil || !c.dialsManager(target.Endpoint(), opts) {
		return r.Builder.Build(target, cc, opts)
	}
	conn, err := swarmkithooks.AdoptConn(cc, dialSwarmPort, redials{})
	if err != nil {
		return nil, err
	}
	own, ok := opts.DialCreds.(*ca.MutableTLSCreds)
	route := &managerRoute{node: c.localNode, conn: conn, state: cc, asManager: ok && own.Role() == ca.ManagerRole}
	if err := route.offer(0, route.addrsOf(target.Endpoint())); err != nil {
		return nil, err
	}
	routes.Store(conn, route)
	return route, nil
}

// dialsManager tells this node's connections to managers from those to its own socket, and from those
// of other users of gRPC in the process.
func (l *localNode) dialsManager(addr string, opts resolver.BuildOptions) bool {
	if opts.DialCreds == nil || opts.DialCreds.Info().SecurityProtocol != "tls" || portOf(addr) == "" {
		return false
	}
	if _, own := opts.DialCreds.(*ca.MutableTLSCreds); own || opts.Authority == ca.ManagerRole || opts.Authority == ca.CARole {
		return true
	}
	// The download of the swarm's root certificate names no server.
	peers, _ := l.state.peers() // the start reports the error
	return addr == l.Entry() || slices.ContainsFunc(peers, func(p swarmapi.Peer) bool { return p.Addr == addr })
}

// routes has the *managerRoute of each open *grpc.ClientConn to a manager.
var routes sync.Map

// A managerRoute chooses the addresses of one gRPC connection.
type managerRoute struct {
	node      *localNode
	conn      *grpc.ClientConn
	state     resolver.ClientConn
	asManager bool
}

// routeOf returns the route of a connection, or nil if that does not lead to a manager's port.
func routeOf(conn *grpc.ClientConn) *managerRoute {
	value, _ := routes.Load(conn)
	route, _ := value.(*managerRoute)
	return route
}

// addrsOf returns the addresses of some managers, with the node's entry.
func (r *managerRoute) addrsOf(managers ...string) (addrs []string) {
	for _, manager := range managers {
		addrs = append(addrs, r.node.addrsOf(manager, r.asManager || r.node.IsManager())...)
	}
	return addrs
}

// offer makes gRPC connect to the first of the addresses that answers. It keeps an open connection to one of them,
// unless turn has changed.
func (r *managerRoute) offer(turn int, addrs []string) error {
	if !r.asManager { // managers have to reach each other
		addrs = append(addrs, proxiedAddrs(addrs)...)
	}
	var state resolver.State
	for _, addr := range addrs { // gRPC leaves out duplicates
		state.Addresses = append(state.Addresses, resolver.Address{Addr: addr, Attributes: attributes.New("turn", turn)})
	}
	return r.state.UpdateState(state)
}

// proxiedAddrs returns the way via a proxy for each address that has one. [ProxyError] reports failures.
func proxiedAddrs(addrs []string) (proxied []string) {
	for _, addr := range addrs {
		if proxy, err := httpconnect.Proxy(addr); err != nil {
			proxyFailure.Store(&err)
		} else if proxy != nil {
			proxied = append(proxied, viaProxy+addr)
		}
	}
	return proxied
}

// ResolveNow implements [resolver.Resolver]. The dialer looks names up for each connection.
func (*managerRoute) ResolveNow(resolver.ResolveNowOptions) {}

// Close implements [resolver.Resolver].
func (r *managerRoute) Close() { routes.CompareAndDelete(r.conn, r) }
