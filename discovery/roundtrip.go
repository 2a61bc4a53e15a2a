package discovery

import (
	"maps"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// maxRoundTrips limits the number of nodes whose round-trip time is stored.
const maxRoundTrips = 4096

// roundTrips has the duration of the last probe or TCP handshake of gossip with each node, so
// it costs no packet.
type roundTrips struct {
	mu     sync.Mutex
	byAddr map[netip.Addr]time.Duration
}

func (r *roundTrips) note(conn net.Conn, d time.Duration) {
	to, err := netip.ParseAddrPort(conn.RemoteAddr().String())
	if err != nil {
		return // in tests it is not a socket
	}
	r.set(to.Addr().Unmap().WithZone(""), d)
}

// set stores a node's round-trip time. r may be nil.
func (r *roundTrips) set(node netip.Addr, d time.Duration) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byAddr == nil || len(r.byAddr) >= maxRoundTrips {
		r.byAddr = make(map[netip.Addr]time.Duration)
	}
	r.byAddr[node] = d
}

// RoundTrips returns the duration of the last probe or TCP handshake with each node, by the
// address that the node advertises. Nodes that gossip has not contacted yet are missing.
func (d *Discovery) RoundTrips() map[netip.Addr]time.Duration {
	r := d.cfg.roundTrips
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.byAddr)
}

// DialAddressTimeout implements [memberlist.NodeAwareTransport]. It measures the
// handshake.
func (t *transport) DialAddressTimeout(addr memberlist.Address, timeout time.Duration) (net.Conn, error) {
	begin := time.Now()
	conn, err := t.dial(addr, timeout)
	if err == nil && t.roundTrips != nil {
		t.roundTrips.note(conn, time.Since(begin))
	}
	return conn, err
}
