package serving

import (
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/ovnd/ovnd/internal/proc/budget"
)

// This file limits the pending handshakes of a port.

// descriptorShare keeps the strangers in one gate from using up the descriptors that the nodes of the
// swarm have in reserve.
const descriptorShare = 16

// GateSource returns what counts as one sender: an IPv4 address, or the /64 of an IPv6 address, all of which
// one customer has.
func GateSource(addr netip.Addr) netip.Prefix {
	addr = addr.Unmap()
	source, _ := addr.Prefix(min(addr.BitLen(), 64)) // it fails only for too many bits
	return source
}

// A Gate holds the connections whose other end is not authenticated yet. It never refuses a new one,
// or idle connections could close the port: it evicts an old one. The zero value is ready, and it is
// safe for concurrent use.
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

// Enter adds a connection. If its [GateSource] has more than sourceLimit then, Enter closes the oldest of
// them. If there are more than limit in all, it closes the oldest of the source that has most, so that
// a flood evicts its own connections. Both limits are at most a sixteenth of the process's descriptors.
// The caller must call [Gate.Leave].
func (g *Gate) Enter(conn net.Conn, limit, sourceLimit int) {
	limit = min(limit, budget.MaxDescriptors()/descriptorShare)
	if evicted := g.add(conn, limit, sourceLimit); evicted != nil {
		_ = evicted.Close() // its handshake fails
	}
}

func (g *Gate) add(conn net.Conn, limit, sourceLimit int) (evicted net.Conn) {
	remote, _ := netip.ParseAddrPort(conn.RemoteAddr().String()) // all without an address are one source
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
	// A source above its limit has most. MaxFunc returns the first of equals.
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
