package endpoint

import (
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/netutil/roundrobin"
)

// maxRoundRobins limits the ports of VIPs that have a round robin.
const maxRoundRobins = 1024

// A balancer chooses the backends for connections to VIPs, where no switch does.
type balancer struct {
	mu      sync.Mutex
	cursors roundrobin.Table[vipPort]
	skipped map[backendPort]time.Time // until when; at most those tried within roundrobin.SkipTime
}

// A vipPort is a port of a VIP.
type vipPort struct {
	networkID string
	protocol  directory.Protocol
	vip       netip.AddrPort
}

type backendPort struct {
	vipPort
	backend netip.Addr
}

func newBalancer() *balancer {
	return &balancer{cursors: roundrobin.Table[vipPort]{Limit: maxRoundRobins}, skipped: make(map[backendPort]time.Time)}
}

// order returns up to n addresses to try for one connection, and advances the round robin. backends
// must be sorted by address, and not empty.
func (b *balancer) order(t vipPort, backends []*directory.Endpoint, n int, now time.Time) []netip.Addr {
	b.mu.Lock()
	defer b.mu.Unlock()
	maps.DeleteFunc(b.skipped, func(_ backendPort, until time.Time) bool { return !now.Before(until) })
	order := make([]netip.Addr, 0, min(n, len(backends)))
	state := func(ep *directory.Endpoint) roundrobin.State {
		if slices.Contains(order, ep.Addr) {
			return roundrobin.Excluded
		}
		if _, skip := b.skipped[backendPort{t, ep.Addr}]; skip {
			return roundrobin.Unresponsive
		}
		return roundrobin.Ready
	}
	cursor := b.cursors.Cursor(t)
	for range cap(order) {
		next, _ := roundrobin.Next(cursor, backends, func(ep *directory.Endpoint) netip.Addr { return ep.Addr }, state)
		order = append(order, next.Addr)
	}
	cursor.Last = order[0]
	return order
}

// connected records that the backend at index of an order got the connection. Those before it
// refused, or did not answer in time.
func (b *balancer) connected(t vipPort, order []netip.Addr, index int, now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.skipped, backendPort{t, order[index]})
	for _, failed := range order[:index] {
		b.skipped[backendPort{t, failed}] = now.Add(roundrobin.SkipTime)
		b.cursors.Cursor(t).Last = order[index]
	}
}
