package cluster

import (
	"github.com/moby/swarmkit/v2/ca"
	"google.golang.org/grpc/resolver"

	"github.com/ovnd/ovnd/nat/connect"
)

// SwarmKit connects to managers with a dialer of its own, which knows one address and no proxies.
// But gRPC first asks the resolver of the target for addresses, and this package replaces that one.
func init() { resolver.Register(managerResolver{resolver.Get("passthrough")}) }

// A managerResolver adds further addresses to that of a manager: the node's entry, and for each
// address for which the environment names a proxy, a port of this process that leads there via the
// proxy. gRPC tries the next one if an address fails, or has not completed TLS within 250 ms.
type managerResolver struct{ resolver.Builder }

// Build implements [resolver.Builder].
func (r managerResolver) Build(target resolver.Target, cc resolver.ClientConn, opts resolver.BuildOptions) (resolver.Resolver, error) {
	if opts.DialCreds == nil || opts.DialCreds.Info().SecurityProtocol != "tls" {
		return r.Builder.Build(target, cc, opts) // a socket of this node
	}
	own, ok := opts.DialCreds.(*ca.MutableTLSCreds)
	addrs, asManager := []string{target.Endpoint()}, ok && own.Role() == ca.ManagerRole
	if c := active.Load(); c != nil && portOf(addrs[0]) != "" {
		addrs = c.addrsOf(addrs[0], asManager || c.IsManager())
	}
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
