package access

import (
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/firewall"
)

// A Bypass is a TCP connection that the kernel carries to a sandbox of this node, so the switch does not see it.
type Bypass struct {
	NetworkID string
	From      netip.Addr
	To        netip.AddrPort
}

// bypasses are the open ones, each with the function that resets it.
type bypasses struct {
	mu   sync.Mutex
	open map[*Bypass]func()
}

// Allows reports whether the rules allow b now. If not, the connection must go through the switch, which
// refuses it or holds its SYN.
func (e *Enforcer) Allows(b Bypass) bool {
	r := e.view.Load().ports[portAddr{b.NetworkID, b.To.Addr()}]
	flow := firewall.Flow{Protocol: encap.ProtocolTCP, Local: b.To, Remote: netip.AddrPortFrom(b.From, 0), Inbound: true}
	return r == nil || r.Decide(firewall.Query{Flow: flow}) == firewall.Allow
}

// Watch calls reset when the rules no longer allow b, unless closed was called before.
func (e *Enforcer) Watch(b Bypass, reset func()) (closed func()) {
	l := &e.bypasses
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.open == nil {
		l.open = make(map[*Bypass]func())
	}
	l.open[&b] = reset
	if !e.Allows(b) { // they have changed since the caller asked
		go reset()
	}
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.open, &b)
	}
}

// review resets the connections that the rules forbid.
func (l *bypasses) review(e *Enforcer) {
	if len(e.view.Load().ports) == 0 {
		return
	}
	l.mu.Lock()
	open := slices.Collect(maps.Keys(l.open))
	resets := make([]func(), 0, len(open))
	for _, b := range open {
		if !e.Allows(*b) {
			resets = append(resets, l.open[b])
		}
	}
	l.mu.Unlock()
	for _, reset := range resets {
		reset()
	}
}
