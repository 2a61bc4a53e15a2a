package workload

import (
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/proc/proctree"
)

var errBoundToOverlay = errors.New("the server does not listen on the address of the default route")

// rereadFactor keeps a flood of clients from making the node read /proc all the time: an answer is used this many
// times as long as it took to get, up to a second.
const rereadFactor = 20

// A procCache has an answer from /proc that all ports of a task share. It is safe for concurrent use.
type procCache[T any] struct {
	mu      sync.Mutex
	value   T
	expires time.Time
}

func (c *procCache[T]) get(read func() T) T {
	c.mu.Lock()
	defer c.mu.Unlock()
	if began := time.Now(); began.After(c.expires) {
		c.value = read()
		c.expires = time.Now().Add(min(rereadFactor*time.Since(began), time.Second))
	}
	return c.value
}

// missesUDP reports whether datagrams to an address of the task would miss its server, which has bound the port only
// at other addresses. Unlike TCP, no reset tells that.
func (ns *namespace) missesUDP(at netip.AddrPort) bool {
	bound := ns.boundUDP(at.Port())
	return len(bound) > 0 && !slices.ContainsFunc(bound, func(a netip.Addr) bool { return a.IsUnspecified() || a == at.Addr() })
}

// boundUDP returns the addresses at which the task has bound a UDP port.
func (ns *namespace) boundUDP(port uint16) []netip.Addr {
	return ns.udpAddrs.get(func() map[uint16][]netip.Addr {
		addrs := make(map[uint16][]netip.Addr)
		for _, s := range proctree.UDPSockets(proctree.Dir(ns.pid())) {
			if local := addrPortOf(s.LocalAddr, s.LocalPort); s.RemPort == 0 {
				addrs[local.Port()] = append(addrs[local.Port()], local.Addr())
			}
		}
		return addrs
	})[port]
}
