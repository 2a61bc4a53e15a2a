package endpoint

import (
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/balance"
)

// maxRoundRobins limits the ports of VIPs that have a round robin.
const maxRoundRobins = 1024

// A balancer chooses the backends for connections to VIPs, where no switch does.
type balancer struct {
	mu      sync.Mutex
	cursors balance.Table[vipPort]
	skipped map[backendPort]time.Time // until when; at most those tried within balance.SkipTime
}

// A vipPort is a port of a VIP, for one client.
type vipPort struct {
	networkID string
	protocol  directory.Protocol
	vip       netip.AddrPort
	client    netip.Addr
}

type backendPort struct {
	vipPort
	backend netip.Addr
}

func newBalancer() *balancer {
	return &balancer{cursors: balance.Table[vipPort]{Limit: maxRoundRobins}, skipped: make(map[backendPort]time.Time)}
}

// order returns up to n addresses to try for one connection, and advances the round robin. backends
// must be sorted by address, and not empty.
func (b *balancer) order(t vipPort, backends []*directory.Endpoint, n int, now time.Time) []netip.Addr {
	b.mu.Lock()
	defer b.mu.Unlock()
	maps.DeleteFunc(b.skipped, func(_ backendPort, until time.Time) bool { return !now.Before(until) })
	order := make([]netip.Addr, 0, min(n, len(backends)))
	state := func(i int) balance.State {
		ep := backends[i]
		if slices.Contains(order, ep.Addr) {
			return balance.Excluded
		}
		if _, skip := b.skipped[backendPort{t, ep.Addr}]; skip {
			return balance.Unresponsive
		}
		return balance.Ready
	}
	req := balance.Request{Backends: backends, Mode: balance.Mode(backends), Protocol: t.protocol, Client: t.client, Cursor: b.cursors.Cursor(t)}
	for range cap(order) {
		order = append(order, backends[req.Next(state)].Addr)
	}
	req.Cursor.Last = order[0]
	return order
}

// connected records that the backend at index of an order got the connection. Those before it
// refused, or did not answer in time.
func (b *balancer) connected(t vipPort, order []netip.Addr, index int, now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.skipped, backendPort{t, order[index]})
	for _, failed := range order[:index] {
		b.skipped[backendPort{t, failed}] = now.Add(balance.SkipTime)
		b.cursors.Cursor(t).Last = order[index]
	}
}
