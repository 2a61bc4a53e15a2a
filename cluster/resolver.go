package cluster

import (
	"slices"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"google.golang.org/grpc/resolver"

	"github.com/ovnd/ovnd/nat/connect"
)

// A managerResolver adds further addresses to that of a manager: the node's entry, and for each
// address for which the environment names a proxy, a port of this process that leads there via the
// proxy. gRPC tries the next one if an address fails, or has not completed TLS within 250 ms.
//
// SwarmKit connects to managers with a dialer of its own, which knows one address and no proxies.
// But gRPC first asks the resolver of the target for addresses, and this one replaces the default.
type managerResolver struct{ resolver.Builder }

// Build implements [resolver.Builder].
func (r managerResolver) Build(target resolver.Target, cc resolver.ClientConn, opts resolver.BuildOptions) (resolver.Resolver, error) {
	c := active.Load()
	if c == nil || !c.dialsManager(target.Endpoint(), opts) {
		return r.Builder.Build(target, cc, opts)
	}
	own, ok := opts.DialCreds.(*ca.MutableTLSCreds)
	asManager := ok && own.Role() == ca.ManagerRole
	addrs := c.addrsOf(target.Endpoint(), asManager || c.IsManager())
	var tunnels tunnels
	if !asManager { // managers have to reach each other
		tunnels = openTunnels(addrs)
	}
	for _, t := range tunnels {
		addrs = append(addrs, t.listener.Addr().String())
	}
	var state resolver.State
	for _, addr := range addrs {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: addr})
	}
	if err := cc.UpdateState(state); err != nil {
		tunnels.Close()
		return nil, err
	}
	return tunnels, nil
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

// tunnels are those of one gRPC connection.
type tunnels []*tunnel

// openTunnels returns a tunnel for each address that has a proxy. [ProxyError] reports failures.
func openTunnels(addrs []string) (list tunnels) {
	for _, addr := range addrs {
		proxy, err := connect.Proxy(addr)
		var t *tunnel
		if proxy != nil {
			t, err = newTunnel(addr, proxy)
		}
		if err != nil {
			proxyFailure.Store(&err)
		} else if t != nil {
			list = append(list, t)
		}
	}
	return list
}

// ResolveNow implements [resolver.Resolver]. The dialer looks names up for each connection.
func (tunnels) ResolveNow(resolver.ResolveNowOptions) {}

// Close implements [resolver.Resolver].
func (list tunnels) Close() {
	for _, t := range list {
		t.Close()
	}
}
