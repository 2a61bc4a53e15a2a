package serving

import (
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

// This file limits the pending handshakes of a port.

// descriptorShare limits a gate to a fraction of the descriptors, so that unauthenticated clients cannot use up the
// descriptors that are reserved for the swarm's nodes.
const descriptorShare = 16

// GateSource returns the range that counts as one sender: an IPv4 address, or the /64 of an IPv6 address, because one
// customer usually has a whole /64.
func GateSource(addr netip.Addr) netip.Prefix {
	addr = addr.Unmap()
	source, _ := addr.Prefix(min(addr.BitLen(), 64)) // it fails only for too many bits
	return source
}

// A Gate holds the connections whose other end is not authenticated yet. When it is full, it evicts an old connection. If it refused
// the new one instead, idle connections could block the port. The zero value is ready, and it is safe for concurrent use.
type Gate struct {
	mu      sync.Mutex
	pending []entry // the oldest first
	sources map[netip.Prefix]*source
}

type entry struct {
	conn net.Conn
	from *source
}

type source struct {
	prefix  netip.Prefix
	pending int
}

// Enter adds a connection. If the connection's [GateSource] then has more than sourceLimit connections, Enter closes the
// oldest of them. If the gate has more than limit connections, Enter closes the oldest connection of the source that has
// the most, so that a flood evicts its own connections. Both limits are capped at a sixteenth of the process's
// descriptors. The caller must call [Gate.Leave].
func (g *Gate) Enter(conn net.Conn, limit, sourceLimit int) {
	limit = min(limit, budget.MaxDescriptors()/descriptorShare)
	if evicted := g.add(conn, limit, sourceLimit); evicted != nil {
		_ = evicted.Close() // its handshake fails
	}
}

func (g *Gate) add(conn net.Conn, limit, sourceLimit int) (evicted net.Conn) {
	remote, _ := netip.ParseAddrPort(conn.RemoteAddr().String()) // all connections without an IP address count as one source
	prefix := GateSource(remote.Addr())
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.sources == nil {
		g.sources = make(map[netip.Prefix]*source)
	}
	from := g.sources[prefix]
	if from == nil {
		from = &source{prefix: prefix}
		g.sources[prefix] = from
	}
	from.pending++
	g.pending = append(g.pending, entry{conn, from})
	if from.pending <= sourceLimit && len(g.pending) <= limit {
		return nil
	}
	// A source above its limit is also the one with the most connections. On a tie, MaxFunc returns the first, which is the oldest.
	evicted = slices.MaxFunc(g.pending, func(a, b entry) int { return a.from.pending - b.from.pending }).conn
	g.removeLocked(evicted)
	return evicted
}

// Leave removes a connection when its handshake has ended. It reports whether the gate has evicted it.
func (g *Gate) Leave(conn net.Conn) (evicted bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return !g.removeLocked(conn)
}

func (g *Gate) removeLocked(conn net.Conn) (found bool) {
	i := slices.IndexFunc(g.pending, func(e entry) bool { return e.conn == conn })
	if i < 0 {
		return false
	}
	from := g.pending[i].from
	g.pending = slices.Delete(g.pending, i, i+1)
	from.pending--
	if from.pending == 0 {
		delete(g.sources, from.prefix)
	}
	return true
}
