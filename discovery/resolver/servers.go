package resolver

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

// This file chooses a client's name servers, and asks them in turn.

// A nameServer is an upstream, and the way on which a client reaches it.
type nameServer struct {
	addr    netip.AddrPort
	dial    DialFunc      // unless inside is set
	inside  *insideClient // has the socket, for a server of [Scope.Inside]
	timeout time.Duration
	useVC   bool
	// isGuess is set for the server on localhost if resolv.conf names none. Usually nothing listens there.
	isGuess bool
	health  *health
	stats   *counters
}

func dialFromHost(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error) {
	return budget.DNS.Dialer().DialContext(ctx, network, to.String())
}

// ask sends the question to the client's name servers. It returns nil if none has an answer; silent is true if none
// responded. If hurry is set, it does not wait long for a server that shows no sign of life.
func (c *client) ask(ctx context.Context, q *query, hurry bool) (answer *dns.Msg, silent bool) {
	o := c.options()
	if c.inside != nil {
		if answer, silent = c.askInTurn(ctx, c.insideServers(o), q, hurry); !silent {
			return answer, false
		}
	}
	servers := c.nameServers(o)
	if o.rotate && len(servers) > 1 {
		first := rand.IntN(len(servers))
		servers = slices.Concat(servers[first:], servers[:first])
	}
	return c.askInTurn(ctx, servers, q, hurry)
}

// askInTurn is ask for a list of servers. As in the C library, each question begins at the first server.
func (c *client) askInTurn(ctx context.Context, servers []*nameServer, q *query, hurry bool) (answer *dns.Msg, silent bool) {
	silent = true
	for _, ns := range servers {
		lifeWait := waitForLife(ns, servers, hurry)
		if lifeWait == downWait && ns.health.isSkipped() {
			continue
		}
		reply, err := c.askWatching(ctx, ns, q, lifeWait)
		switch {
		case err == nil && !isReferral(reply):
			return reply, false
		case err == nil:
			answer, silent = reply, false
		case errors.Is(err, errNoAnswer):
			silent = false
		case ctx.Err() != nil, budget.IsShortage(err): // our own trouble is no reason to tell the name to the next server
			return answer, silent
		}
	}
	return answer, silent
}

func (c *client) insideServers(o options) []*nameServer {
	servers := make([]*nameServer, len(c.inside.Servers))
	for i, addr := range c.inside.Servers {
		servers[i] = &nameServer{addr: addr, inside: c.inside, timeout: o.serverTimeout(), health: c.health.of(addr), stats: &c.s.stats}
	}
	return servers
}

// nameServers returns the client's own name servers, or else the host's: at most three.
func (c *client) nameServers(o options) []*nameServer {
	list, isGuess := c.scope.Upstreams, false
	if list == nil && c.s.cfg.Upstreams != nil && !c.scope.Internal {
		if list = c.s.cfg.Upstreams(); len(list) == 0 {
			list, isGuess = []netip.AddrPort{defaultServer}, true
		}
	}
	servers := make([]*nameServer, 0, maxUpstreams)
	for _, addr := range list {
		ns := &nameServer{addr: addr, dial: dialFromHost, timeout: o.serverTimeout(), useVC: o.useVC, isGuess: isGuess, stats: &c.s.stats}
		table := &c.s.health
		if c.scope.Upstreams != nil {
			var own DialFunc
			if ns.addr, own = c.route(addr); own != nil {
				ns.dial, table = own, &c.health // the same address may be another server for another client
			}
		}
		if len(servers) < maxUpstreams && ns.addr.IsValid() && !c.isOwn(ns.addr) {
			ns.health = table.of(ns.addr)
			servers = append(servers, ns)
		}
	}
	return servers
}

// route is [Scope.Route] without the servers that the client may not have.
func (c *client) route(server netip.AddrPort) (to netip.AddrPort, dial DialFunc) {
	addr := server.Addr()
	// With a name server of its own, a client could give an allowed host any address.
	if addr.String() == Addr || (addr.IsLoopback() || addr.IsUnspecified()) && c.isLimited() {
		return netip.AddrPort{}, nil
	}
	return c.scope.Route(server)
}

// isOwn reports whether a question sent to a would come back to this server. This can
// happen because the host's resolv.conf may contain the served address.
func (c *client) isOwn(a netip.AddrPort) bool {
	if !c.own.IsValid() || a.Port() != c.own.Port() {
		return false
	}
	if !c.own.Addr().IsUnspecified() {
		return a.Addr() == c.own.Addr()
	}
	if a.Addr().IsLoopback() || a.Addr().IsUnspecified() {
		return true
	}
	addrs, err := net.InterfaceAddrs()
	if err != nil {
		return false
	}
	for _, own := range addrs {
		if p, err := netip.ParsePrefix(own.String()); err == nil && p.Addr() == a.Addr() {
			return true
		}
	}
	return false
}
