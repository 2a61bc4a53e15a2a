package overlay

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"sync"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/internal/policy/access"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/internal/sandbox/sockets"
	"github.com/ovnd/ovnd/netstack"
)

// firstClientPort is the start of Linux's port range for clients. Servers at lower
// ports are reached at dataplane.PortConfig.Alias, if the sandbox has one.
const firstClientPort = 32768

// localSockets opens TCP connections through the kernel to the sandboxes of this node. They bypass the
// switch, so each feature of the switch that must see their packets has a case in [localSockets.decide].
// The zero value has no sandboxes. All methods are safe for concurrent use.
type localSockets struct {
	mu sync.RWMutex
	at map[localAddr]localEnd

	openMu sync.Mutex
	open   map[*bypass]func() // with the function that resets the connection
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
	host    *lan.Host
}

// A bypassSource is a network stack whose connections may bypass the switch.
type bypassSource struct {
	networkID string
	sw        *dataplane.Switch
	wire      *stackWire
	rules     *access.Enforcer // nil for a balancer or the gateway, which the sandboxes trust
}

// A bypass is one connection through the kernel.
type bypass struct {
	*bypassSource
	from netip.Addr
	to   netip.AddrPort

	host          *lan.Host  // of the server
	local, remote netip.Addr // of the server's socket
}

// A bypassVerdict says whether a connection may bypass the switch.
type bypassVerdict int

const (
	bypassAllowed   bypassVerdict = iota
	bypassNotNew                  // a new connection takes the switch, an open one stays
	bypassForbidden               // a new connection takes the switch, an open one is reset
)

// decide asks the features of the switch about a connection. A feature calls [localSockets.review] when it
// may have begun to forbid one.
func (l *localSockets) decide(b *bypass) bypassVerdict {
	switch {
	case b.rules != nil && !b.rules.AllowsTCP(b.networkID, b.from, b.to), b.isReset(), b.host.Aborts(b.local, b.remote):
		return bypassForbidden
	case b.sw.Tapped(), len(b.faults()) > 0: // a fault that an open one would miss is refused
		return bypassNotNew
	}
	return bypassAllowed
}

// review resets the open connections that are now forbidden.
func (l *localSockets) review() {
	l.openMu.Lock()
	open := maps.Clone(l.open)
	l.openMu.Unlock()
	for b, reset := range open {
		if l.decide(b) == bypassForbidden {
			reset()
		}
	}
}

// find returns an open connection that matches, or nil.
func (l *localSockets) find(match func(*bypass) bool) *bypass {
	l.openMu.Lock()
	defer l.openMu.Unlock()
	for b := range l.open {
		if match(b) {
			return b
		}
	}
	return nil
}

// watch keeps a connection for review until closed is called.
func (l *localSockets) watch(b *bypass, reset func()) (closed func()) {
	l.openMu.Lock()
	if l.open == nil {
		l.open = make(map[*bypass]func())
	}
	l.open[b] = reset
	l.openMu.Unlock()
	b.host.AddNodeSockets(1)
	if l.decide(b) == bypassForbidden { // a review may have run while the socket was opened
		go reset()
	}
	return func() {
		b.host.AddNodeSockets(-1)
		l.openMu.Lock()
		defer l.openMu.Unlock()
		delete(l.open, b)
	}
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

// from returns the function with which a network stack opens its sockets. Their packets count as if the
// switch had carried them.
func (l *localSockets) from(log *slog.Logger, source *bypassSource) netstack.LocalSockets {
	return func(ctx context.Context, from, to netip.AddrPort) (netstack.LocalSocket, bool) {
		l.mu.RLock()
		end, ok := l.at[localAddr{source.networkID, to.Addr()}]
		l.mu.RUnlock()
		if !ok {
			return netstack.LocalSocket{}, false
		}
		b := &bypass{bypassSource: source, from: from.Addr(), to: to, host: end.host}
		from, to = end.port.Inside(from, to)
		b.local, b.remote = to.Addr(), from.Addr()
		if l.decide(b) != bypassAllowed {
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
		return netstack.LocalSocket{
			FD: fd, To: to, Abort: end.session.AbortSocket,
			Watch: func(reset func()) (closed func()) { return l.watch(b, reset) },
			Carried: func(sent, received netstack.Carried) {
				if p := source.wire.port.Load(); p != nil {
					p.Carried(end.port, dataplane.Count(sent), dataplane.Count(received))
				}
			},
		}, true
	}
}
