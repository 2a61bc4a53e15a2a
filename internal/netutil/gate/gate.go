// Package gate limits how many connections strangers have at the same time.
package gate

import (
	"net/netip"
	"sync"
)

// Source returns what counts as one sender: an IPv4 address, or the /64 of an IPv6 address, all of which
// one customer has.
func Source(addr netip.Addr) netip.Prefix {
	addr = addr.Unmap()
	source, _ := addr.Prefix(min(addr.BitLen(), 64)) // it fails only for too many bits
	return source
}

// A Gate counts connections. The zero value is ready, and it is safe for concurrent use.
type Gate struct {
	mu       sync.Mutex
	total    int
	bySource map[netip.Prefix]int
}

// Enter counts a connection, unless there are limit in all or sourceLimit of its [Source]. If it does, the
// caller must call leave once.
func (g *Gate) Enter(from netip.Addr, limit, sourceLimit int) (leave func(), ok bool) {
	source := Source(from)
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.total >= limit || g.bySource[source] >= sourceLimit {
		return nil, false
	}
	if g.bySource == nil {
		g.bySource = make(map[netip.Prefix]int)
	}
	g.total++
	g.bySource[source]++
	return func() { g.leave(source) }, true
}

func (g *Gate) leave(source netip.Prefix) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.total--
	g.bySource[source]--
	if g.bySource[source] == 0 {
		delete(g.bySource, source)
	}
}
