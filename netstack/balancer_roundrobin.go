package netstack

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/balance"
)

// maxRoundRobins is the number of ports of one service that have their own round robin.
// A client may try all 65,536.
const maxRoundRobins = 64

// A backendSet contains the backends of one service, and the next one for each port.
// The proxy, published ports and the data plane share its round robins.
type backendSet struct {
	id string // of the service

	mu   sync.Mutex
	info *directory.Service // from the latest snapshot
	mode directory.Balance
	// candidates are the endpoints of ready, in the same order.
	candidates []*directory.Endpoint
	// ready are the backends that may get new connections, sorted by address. Some may be starting. known also
	// contains those that drain, by endpoint ID.
	ready []*backend
	known map[string]*backend
	ports balance.Table[portKind]
	// Sums of removed backends.
	pastConnections, pastFailures uint64
}

// A portKind identifies a port of the VIP, or a published port. Each has its own round
// robin.
type portKind struct {
	protocol  directory.Protocol
	port      uint16
	published bool
	// moved gives UDP flows that leave a backend a round robin of their own. A refused datagram is not sent again, so
	// its flow must not take the turn of a new one: with two backends, each new flow would meet the closed port.
	moved bool
}

// isReady reports whether a backend may get new connections. s may be nil.
func (s *backendSet) isReady() bool {
	if s == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.ready) > 0
}

// selectFor begins the selection of a backend for a connection to a port of the VIP.
func (s *backendSet) selectFor(protocol directory.Protocol, port uint16, client netip.Addr) *selection {
	return &selection{from: s, client: client, key: portKind{protocol: protocol, port: port}}
}

// selectPublished is selectFor for a published port.
func (s *backendSet) selectPublished(p directory.Port, client netip.Addr) *selection {
	return &selection{from: s, client: client, key: portKind{protocol: p.Protocol, port: p.Published, published: true}, published: p}
}

// A selection finds the backend of one connection. It is not safe for concurrent use.
type selection struct {
	from          *backendSet
	client        netip.Addr
	key           portKind
	published     directory.Port // if key.published
	first         *backend       // has had its turn, see Balancer.BackendOf and savedFlows; may be nil
	firstMayDrain bool           // first has answered the flow, and keeps it while it drains
	tried         []*backend
	// awaited are the guests among those whose answer may still come. The other guests of their managers have to wait.
	awaited []*backend
}

// next returns the next backend and the address to connect to. It skips backends that
// this selection has returned before, and unresponsive ones while others remain. ok is
// false if none is left.
func (a *selection) next() (b *backend, addr netip.AddrPort, ok bool) {
	b, addr, _ = a.nextFor(netip.Addr{})
	return b, addr, b != nil
}

// nextFor is next for a client that may be a backend itself. If the next backend is the
// client, isClient is true and the other selections still get that backend next.
func (a *selection) nextFor(client netip.Addr) (b *backend, addr netip.AddrPort, isClient bool) {
	s := a.from
	s.mu.Lock()
	defer s.mu.Unlock()
	if a.first != nil && len(a.tried) == 0 && (a.firstMayDrain && a.first.serving.Load() || slices.Contains(s.ready, a.first)) {
		if port, ok := a.port(a.first); ok {
			a.tried = append(a.tried, a.first)
			return a.first, netip.AddrPortFrom(a.first.addr, port), false
		}
	}
	if len(s.ready) == 0 {
		return nil, netip.AddrPort{}, false
	}
	now := time.Now()
	kind := a.key
	if kind.moved = a.movesFlow(); kind.moved {
		left := a.tried[len(a.tried)-1]
		left.leftPort, left.leftAt = a.key, now
	}
	cursor := s.ports.Cursor(kind)
	i := balance.Request{Backends: s.candidates, Mode: s.mode, Protocol: a.key.protocol, Client: a.client, Cursor: cursor}.Next(func(i int) balance.State {
		return a.stateLocked(s.ready[i], now)
	})
	if i < 0 {
		return nil, netip.AddrPort{}, false
	}
	if b = s.ready[i]; b.addr == client {
		return nil, netip.AddrPort{}, true
	}
	if b.unresponsive.Load() != 0 {
		b.markUnresponsive(now) // this selection tries it; others skip it meanwhile
	}
	cursor.Last = b.addr
	a.tried = append(a.tried, b)
	port, _ := a.port(b)
	return b, netip.AddrPortFrom(b.addr, port), false
}

// stateLocked says whether b may get the connection.
func (a *selection) stateLocked(b *backend, now time.Time) balance.State {
	switch _, serves := a.port(b); {
	case !serves || slices.Contains(a.tried, b) || slices.ContainsFunc(a.awaited, b.sharesManager):
		return balance.Excluded
	case a.key.protocol != directory.TCP && b.announced.Load().Pending: // only a handshake shows whether it listens
		return balance.Excluded
	case b.unresponsive.Load() > now.UnixNano():
		return balance.Unresponsive
	// Each further refusal costs the client a datagram. With ovnd.balance=client all nodes have to choose alike.
	case a.movesFlow() && a.from.mode != directory.BalanceClient && b.leftPort == a.key && now.Sub(b.leftAt) < balance.SkipTime:
		return balance.Unresponsive
	}
	return balance.Ready
}

// movesFlow reports whether the selection is for a UDP flow that has had a backend.
func (a *selection) movesFlow() bool { return a.key.protocol == directory.UDP && len(a.tried) > 0 }

// port returns the port at which b serves the connection, and false if it does not.
func (a *selection) port(b *backend) (port uint16, ok bool) {
	if !a.key.published {
		return a.key.port, true
	}
	return b.announced.Load().Target(a.published)
}
