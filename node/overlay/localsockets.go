package overlay

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"sync"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/internal/access"
	"github.com/ovnd/ovnd/netstack"
	"github.com/ovnd/ovnd/sandbox"
	"github.com/ovnd/ovnd/sandbox/sockets"
)

// firstClientPort is the start of Linux's port range for clients. Servers at lower
// ports are reached at dataplane.PortConfig.Alias, if the sandbox has one.
const firstClientPort = 32768

// localSockets finds the sandboxes on this node to which the kernel can connect. The
// zero value has none. All methods are safe for concurrent use.
type localSockets struct {
	mu sync.RWMutex
	at map[localAddr]localEnd
}

// A localAddr is an address on a network.
type localAddr struct {
	networkID string
	addr      netip.Addr
}

// A localEnd is a sandbox's interface.
type localEnd struct {
	session *sandbox.Session
	port    *dataplane.Port
	alias   netip.Addr // see dataplane.PortConfig
}

// add registers a port of the switch, and returns a function that removes it.
func (l *localSockets) add(networkID string, addrs []netip.Addr, end localEnd) (remove func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.at == nil {
		l.at = make(map[localAddr]localEnd)
	}
	for _, a := range addrs {
		l.at[localAddr{networkID, a}] = end
	}
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, a := range addrs {
			delete(l.at, localAddr{networkID, a})
		}
	}
}

// from returns a function that opens sockets for connections from the network stack
// that wire connects to a network. While packets are being captured, connections use
// packets.
func (l *localSockets) from(log *slog.Logger, networkID string, sw *dataplane.Switch, wire *stackWire) netstack.LocalSockets {
	return func(ctx context.Context, from, to netip.AddrPort) (netstack.LocalSocket, bool) {
		l.mu.RLock()
		end, ok := l.at[localAddr{networkID, to.Addr()}]
		l.mu.RUnlock()
		if !ok || sw.Tapped() {
			return netstack.LocalSocket{}, false
		}
		fd, err := end.session.Socket(ctx, from)
		if err != nil {
			if !errors.Is(err, sockets.ErrNone) && ctx.Err() == nil {
				log.Debug("connecting to a sandbox by packets", "to", to, "error", err)
			}
			return netstack.LocalSocket{}, false
		}
		if end.alias.IsValid() && to.Port() < firstClientPort {
			to = netip.AddrPortFrom(end.alias, to.Port())
		}
		return netstack.LocalSocket{FD: fd, To: to, Carried: func(sent, received netstack.Carried) {
			if p := wire.port.Load(); p != nil {
				p.Carried(end.port, dataplane.Count(sent), dataplane.Count(received))
			}
		}}, true
	}
}

// obeyRules returns those of the sockets whose connections the rules allow, and resets them when that changes.
func obeyRules(rules *access.Enforcer, networkID string, open netstack.LocalSockets) netstack.LocalSockets {
	return func(ctx context.Context, from, to netip.AddrPort) (s netstack.LocalSocket, ok bool) {
		b := access.Bypass{NetworkID: networkID, From: from.Addr(), To: to}
		if rules.Allows(b) {
			s, ok = open(ctx, from, to)
			s.Watch = func(reset func()) (closed func()) { return rules.Watch(b, reset) }
		}
		return s, ok
	}
}
