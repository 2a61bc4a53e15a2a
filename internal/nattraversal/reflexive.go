package nattraversal

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/nattraversal/relay"
)

const (
	// maxAnchors limits the nodes that are checked without packets.
	maxAnchors = 3
	// maxReflexive limits the reflexive addresses among the candidates. Behind a symmetric NAT
	// each node reports another one, and none is of use.
	maxReflexive = 3
	// recheckDelay is the time until an anchor without a route over UDP is checked again. It is
	// doubled each time.
	recheckDelay    = 2 * time.Second
	maxRecheckDelay = 5 * time.Minute
	// meetInterval limits how often the site of a peer wakes its path.
	meetInterval = 10 * time.Second
)

// A reflexiveAddr is the address and port of this node's data socket as another node sees it (RFC
// 8489).
type reflexiveAddr struct {
	addr netip.AddrPort
	at   time.Time
}

// Candidates returns the addresses and ports at which this node may be reached.
func (t *Traversal) Candidates() []netip.AddrPort {
	t.mu.Lock()
	defer t.mu.Unlock()
	var outer []netip.AddrPort
	if t.mapped.IsValid() {
		outer = append(outer, t.mapped)
	}
	for _, r := range t.reflexive {
		if time.Since(r.at) < addrLifetime && !slices.Contains(outer, r.addr) {
			outer = append(outer, r.addr)
		}
	}
	local := t.local
	if addr := t.cfg.Data.Addr(); !addr.IsUnspecified() {
		local = []netip.Addr{addr}
	}
	var list []netip.AddrPort
	for _, addr := range local {
		c := netip.AddrPortFrom(addr, t.cfg.Data.Port())
		if len(list)+len(outer) < maxCandidates && !slices.Contains(outer, c) {
			list = append(list, c)
		}
	}
	return append(list, outer...)
}

// learnReflexive records the address from which a peer has received a ping.
func (t *Traversal) learnReflexive(by *peer, addr netip.AddrPort, now time.Time) {
	if encap.IsNodeAddr(by.vtep) || !addr.IsValid() {
		return
	}
	t.mu.Lock()
	i := slices.IndexFunc(t.reflexive, func(r reflexiveAddr) bool { return r.addr == addr })
	known := i >= 0 && now.Sub(t.reflexive[i].at) < addrLifetime
	// Behind a symmetric NAT the addresses displace each other, which is no news.
	crowded := i < 0 && len(t.reflexive) == maxReflexive && now.Sub(t.reflexive[maxReflexive-1].at) < proofTime
	if i >= 0 {
		t.reflexive = slices.Delete(t.reflexive, i, i+1)
	}
	t.reflexive = slices.Insert(t.reflexive, 0, reflexiveAddr{addr: addr, at: now})
	t.reflexive = t.reflexive[:min(len(t.reflexive), maxReflexive)]
	t.mu.Unlock()
	if !known && !crowded {
		t.addSite(addr.Addr())
		t.candidatesChanged(now)
	}
}

// refreshReflexive asks the anchors for this node's reflexive address, unless it is fresh.
func (t *Traversal) refreshReflexive(now time.Time) {
	t.mu.Lock()
	fresh := len(t.reflexive) > 0 && now.Sub(t.reflexive[0].at) < addrLifetime-checkTime
	t.mu.Unlock()
	if fresh || !encap.IsNodeAddr(t.cfg.Self) {
		return
	}
	for _, p := range t.list {
		if p.anchor && !p.awake {
			t.wake(p, checkTime, now)
		}
	}
}

// chooseAnchors selects the anchors: nodes whose paths are checked once even without traffic. They are the managers, which
// have hints. A node behind NAT always needs anchors, to learn its reflexive address.
func (t *Traversal) chooseAnchors(now time.Time) {
	t.mu.Lock()
	hints := t.hints
	t.mu.Unlock()
	rank := func(p *peer) (n int) {
		if _, hinted := hints[p.vtep]; !hinted {
			n += 2
		}
		if !p.anchor {
			n++
		}
		return n
	}
	list := slices.SortedFunc(slices.Values(t.list), func(a, b *peer) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), a.vtep.Compare(b.vtep))
	})
	chosen := 0
	for _, p := range list {
		_, hinted := hints[p.vtep]
		was := p.anchor
		byHint := hinted && chosen < maxAnchors
		byNeed := chosen < 2 && encap.IsNodeAddr(t.cfg.Self)
		wanted := byHint || byNeed
		p.anchor = !encap.IsNodeAddr(p.vtep) && wanted
		if p.anchor {
			chosen++
		}
		if p.anchor && !was {
			t.wake(p, checkTime, now)
		}
	}
}

// siteOf returns an identifier that the machines of one LAN share: their router's IPv4 address, or the prefix of their IPv6
// addresses.
func siteOf(addr netip.Addr) netip.Addr {
	if addr.Is4() {
		return addr
	}
	return netip.PrefixFrom(addr, 64).Masked().Addr()
}

// addSite records a public address of this node, and tells the peers if it is new.
func (t *Traversal) addSite(addr netip.Addr) {
	site := siteOf(addr)
	if slices.Contains(t.sites, site) || len(t.sites) == maxSiteAddrs {
		return
	}
	t.sites = append(t.sites, site)
	for _, p := range t.list {
		p.greeted = false
	}
	t.greet()
}

// greet tells the peers behind NAT this node's site, once. Two nodes of one LAN then find their
// direct path before they need it, because without internet they could not exchange candidates.
func (t *Traversal) greet() {
	if len(t.sites) == 0 || !encap.IsNodeAddr(t.cfg.Self) {
		return
	}
	message := putSite(t.sites)
	for _, p := range t.list {
		if !p.greeted && encap.IsNodeAddr(p.vtep) {
			p.greeted = t.relay.Send(p.vtep, relay.Path, message)
		}
	}
}

// handleSite checks the path to a peer that is on this node's LAN.
func (t *Traversal) handleSite(p *peer, sites []netip.Addr, now time.Time) {
	shared := slices.ContainsFunc(sites, func(a netip.Addr) bool { return slices.Contains(t.sites, a) })
	if shared && now.Sub(p.metAt) > meetInterval {
		p.metAt = now
		t.wake(p, checkTime, now)
	}
}
