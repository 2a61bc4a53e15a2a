package netstack

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/internal/tcp/splice"
)

// rulesTimeout is how long a client waits for the rules of a service that is new to this node. It is below
// relayDialTimeout.
const rulesTimeout = 900 * time.Millisecond

var errDenied = errors.New("the service's rules do not allow this client")

// query returns the question about a client of a port of the tasks.
func (c *hostPortConfig) query(client netip.AddrPort, target uint16) firewall.Query {
	client = netip.AddrPortFrom(clientaddr.ForRules(client.Addr()), client.Port())
	local := netip.AddrPortFrom(netip.Addr{}, target)
	return firewall.Query{Protocol: c.port.Protocol.Number(), Local: local, Remote: client, Inbound: true}
}

// dialAllowed dials for a client, or returns errDenied.
func (c *hostPortConfig) dialAllowed(ctx context.Context, client outsider) (net.Conn, error) {
	if c.rules == nil {
		return c.dial(ctx, client)
	}
	serviceID, target := c.service()
	if serviceID == "" {
		return nil, errNoBackend
	}
	if !c.allows(ctx, serviceID, c.query(client.addr, target)) {
		return nil, errDenied
	}
	return c.dial(ctx, client)
}

// allows asks the rules about a new client, and waits briefly if they do not know the service.
func (c *hostPortConfig) allows(ctx context.Context, serviceID string, q firewall.Query) bool {
	var timeout <-chan time.Time
	for {
		changed := c.rules.NextChange()
		if verdict := c.rules.DecidePublished(serviceID, q); verdict != firewall.Unknown || q.Late {
			return verdict == firewall.Allow
		}
		if timeout == nil {
			timeout = time.After(rulesTimeout)
		}
		select {
		case <-changed:
		case <-timeout:
			q.Late = true
		case <-ctx.Done():
			q.Late = true
		}
	}
}

// forbidden returns a function that reports whether the rules deny a client. That takes no lock of the port's owner.
func (c *hostPortConfig) forbidden() func(client netip.AddrPort) bool {
	serviceID, target := c.service()
	return func(client netip.AddrPort) bool {
		return c.rules != nil && c.rules.DecidePublished(serviceID, c.query(client, target)) == firewall.Deny
	}
}

// review ends the connections and flows that the rules forbid.
func (h *hostPort) review() {
	forbidden := h.forbidden()
	for _, r := range h.relays {
		r.flows.CloseFunc(func(f *relayFlow) bool { return forbidden(f.route.Peer) })
		r.endCalls(forbidden)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for c, server := range h.conns {
		if !forbidden(c.RemoteAddr().(*net.TCPAddr).AddrPort()) {
			continue
		}
		splice.Reset(c)
		if server != nil {
			splice.Reset(server)
		}
	}
}
