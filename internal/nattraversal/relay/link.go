package relay

import (
	"context"
	"crypto/x509"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/tcp/liveness"
	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	defaultPort = 7946 // gossip
	relayCount  = 3    // relays with which a node behind NAT keeps connections
	maxTried    = 16   // relays of the list to which connections are attempted
	maxLinks    = 1024
	idleTime    = 5 * time.Minute
	stableTime  = 10 * time.Second
	// The delay between two attempts grows from minRetry to maxRetry, except in an outage: see isOutage.
	minRetry   = 200 * time.Millisecond
	maxRetry   = 10 * time.Second
	outageTime = 2 * time.Minute
	// unsupportedRetry is the delay of a reachable node after ErrUnsupported.
	unsupportedRetry = 5 * time.Minute
	// refusingTime is how long a relay that forwards nothing is left out.
	refusingTime = 10 * time.Minute
)

// A link is a connection that this node opens, and opens again when it ends, as long as it
// is wanted. Relay.mu guards its fields.
type link struct {
	addr   netip.AddrPort // the relay's gossip port, or entry
	conn   *conn          // nil while it is not connected
	failed bool           // the last attempt failed
	err    error          // why
	wanted int64          // when it was needed last
	worked int64          // time of the previous connection's last frame; 0: no connection has ended yet
	retry  chan struct{}  // ends the delay before the next attempt
	check  chan struct{}  // the connection has stopped answering
}

// gossipPortLocked returns the TCP address of a reachable node's gossip port.
func (r *Relay) gossipPortLocked(addr netip.Addr) netip.AddrPort {
	if port, ok := r.ports[addr]; ok {
		return netip.AddrPortFrom(addr, port)
	}
	return netip.AddrPortFrom(addr, defaultPort)
}

// linkLocked returns the link to an address, and creates it if needed. It records now as the time
// at which the link was last needed. It returns nil if there are too many.
func (r *Relay) linkLocked(addr netip.AddrPort, now int64) *link {
	l := r.links[addr]
	if l == nil {
		if len(r.links) >= maxLinks {
			return nil
		}
		l = &link{addr: addr, retry: make(chan struct{}, 1), check: make(chan struct{}, 1)}
		if !r.spawnLocked(func() { r.reconnectLoop(l) }) {
			return nil
		}
		r.links[addr] = l
	}
	l.wanted = max(l.wanted, now)
	return l
}

// planLocked opens connections to the first relays that answer, if this node needs relays.
func (r *Relay) planLocked(now int64) {
	r.planManagersLocked(now)
	if r.isClient() {
		r.useRelays = now
	}
	if r.useRelays == 0 || now-r.useRelays > int64(idleTime) {
		return
	}
	r.connectFirstLocked(r.servingLocked(maxTried), relayCount, r.useRelays, now)
}

// connectFirstLocked opens connections to the first count nodes of a list that answer.
func (r *Relay) connectFirstLocked(list []netip.AddrPort, count int, wanted, now int64) {
	for _, a := range list {
		if count == 0 {
			return
		}
		if r.redundantLocked(a, now) {
			continue
		}
		l := r.linkLocked(a, wanted)
		if l != nil && l.isUsable(now) {
			count--
		}
	}
}

// isUsable reports whether the link works or is still on its first attempt.
func (l *link) isUsable(now int64) bool {
	if l.failed {
		return false
	}
	return l.conn == nil || !l.conn.suspect(now)
}

// servingLocked returns the first n relays, skipping relays that have declined to forward.
func (r *Relay) servingLocked(n int) []netip.AddrPort {
	if len(r.refusing) == 0 {
		return r.relays[:min(len(r.relays), n)]
	}
	list := slices.DeleteFunc(slices.Clone(r.relays), func(a netip.AddrPort) bool { return r.refusing[a] != 0 })
	return list[:min(len(list), n)]
}

// rankLocked orders the relays by round-trip time. The first one stays until another is clearly
// faster.
func (r *Relay) rankLocked() {
	var first *link
	if len(r.order) > 0 {
		first = r.order[0]
	}
	rtt := func(l *link) int64 {
		t := l.conn.rtt.Load()
		if l == first {
			t = t*3/4 - int64(2*time.Millisecond)
		}
		return t
	}
	r.order = nil
	for _, a := range r.relays {
		if l := r.links[a]; l != nil && l.conn != nil && l.conn.serves() {
			r.order = append(r.order, l)
		}
	}
	slices.SortStableFunc(r.order, func(a, b *link) int { return int(rtt(a) - rtt(b)) })
}

// idle reports whether the link has not been used for some time.
func (l *link) idle(now int64) bool {
	used := l.wanted
	if l.conn != nil {
		used = max(used, l.conn.lastPacket.Load())
	}
	return now-used > int64(idleTime)
}

// checkLinksLocked closes connections that are no longer wanted. It replaces connections whose certificates expire soon, and
// silent connections, which a router may have forgotten.
func (r *Relay) checkLinksLocked(now int64) {
	for _, l := range r.links {
		switch {
		case l.conn == nil:
		case l.idle(now):
			l.conn.close()
		case l.conn.suspect(now) || now > l.conn.renew:
			wakeup.Signal(l.check)
		}
	}
}

// reconnectLoop keeps a link's connection while it is wanted. A connection that has stopped answering
// stays until another one is open.
func (r *Relay) reconnectLoop(l *link) {
	delays := backoff.New(minRetry, maxRetry)
	for {
		c, ended := r.current(l)
		if ended {
			return
		}
		var err error
		if c == nil {
			if c, err = r.connect(l); err != nil {
				r.log.Debug("relay: cannot connect", "relay", l.addr, "error", err)
			}
		}
		if c != nil {
			select {
			case <-c.done:
			case <-l.check:
				continue
			case <-r.ctx.Done():
			}
			if r.now()-c.opened > int64(stableTime) {
				delays.Reset()
				continue
			}
		}
		delay := delays.Next()
		switch {
		case errors.Is(err, ErrUnsupported) && !r.isClient():
			delay = unsupportedRetry
		case liveness.IsUnreachable(err) && r.isOutage(l):
			delay = liveness.Jitter(min(delay, liveness.MaxPause))
		}
		select {
		case <-r.ctx.Done():
		case <-l.retry:
			delays.Reset()
		case <-time.After(delay):
		}
	}
}

// isOutage reports whether a relay that cannot be reached is expected back: it has worked within outageTime, or it is a
// manager and no link works. Other relays may be behind a firewall for good, and an idle node must not keep dialing them fast.
func (r *Relay) isOutage(l *link) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	if l.conn != nil || l.worked != 0 && now-l.worked < int64(outageTime) {
		return true
	}
	for _, other := range r.links {
		if other.conn != nil && !other.conn.suspect(now) {
			return false
		}
	}
	return r.isManagerLocked(l.addr)
}

// current returns the link's connection if it answers. It removes the link if it is no
// longer wanted.
func (r *Relay) current(l *link) (c *conn, ended bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	obsolete := l.conn == nil && r.obsoleteLocked(l, now)
	if r.ctx.Err() != nil || l.idle(now) || obsolete {
		delete(r.links, l.addr)
		if l.conn != nil {
			l.conn.close()
		}
		return nil, true
	}
	if l.conn == nil || l.conn.suspect(now) || now > l.conn.renew {
		return nil, false
	}
	return l.conn, false
}

// connect opens a link's connection, and replaces an existing one.
func (r *Relay) connect(l *link) (*conn, error) {
	c, err := r.openLink(l)
	r.mu.Lock()
	defer r.mu.Unlock()
	defer r.linksChanged()
	l.failed, l.err = err != nil, err
	if err != nil {
		return nil, err
	}
	if !r.spawnLocked(func() { r.readLoop(l, c) }) {
		c.close()
		return nil, r.ctx.Err()
	}
	if l.conn != nil {
		l.conn.close()
	}
	l.conn = c
	delete(r.refusing, l.addr)
	if !c.serves() {
		r.refusing[l.addr] = c.opened
	}
	r.announceAllLocked(c)
	r.rankLocked()
	return c, nil
}

func (r *Relay) openLink(l *link) (*conn, error) {
	own, err := r.cfg.Credentials()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(r.ctx, handshakeTime)
	defer cancel()
	d := dialer{addr: r.cfg.Addr, hello: helloMessage{instance: r.instance}, own: own, removed: r.removed}
	o, err := d.open(ctx, r.waysTo(l.addr)...)
	if err != nil {
		return nil, err
	}
	c := r.newConn(o.stream, o.tls, o.reader)
	c.addr, c.welcome, c.proxied = l.addr.Addr(), o.welcomeMessage, o.proxied
	c.local, c.remote = addrPort(o.stream.LocalAddr()), addrPort(o.stream.RemoteAddr())
	if c.manager { // it may be known by another address than the one that led there
		c.addr = o.server
	}
	useless := !c.manager || c.addr == r.cfg.Addr
	if l.addr == entry && useless {
		c.close()
		return nil, errors.New("the node at that address is not another manager")
	}
	c.rtt.Store(int64(o.rtt))
	c.observeRTT(o.rtt)
	expires := c.expires
	if leaf, err := x509.ParseCertificate(own.Chain[0]); err == nil && leaf.NotAfter.Before(expires) {
		expires = leaf.NotAfter
	}
	c.renew = c.opened + int64(max(time.Until(expires)*9/10, time.Minute))
	return c, nil
}

// readLoop receives packets by a link's connection until it ends.
func (r *Relay) readLoop(l *link, c *conn) {
	defer context.AfterFunc(r.ctx, c.close)()
	if r.removed(c.node) { // since the handshake
		c.close()
	}
	err := c.run(func(kind Kind, from netip.Addr, b []byte) {
		switch {
		case kind == absent:
			r.returned(l, from, b)
		case kind == onward && c.manager:
			r.deliverOnward(from, b)
		case kind == duplicate && len(b) > 0:
			c.duplicate.Store(b[0] == 1)
			r.linksChanged()
		case kind.valid():
			r.receive(from, kind, b)
		default:
			r.stats.invalid.Add(1)
		}
	})
	r.log.Debug("relay: a connection ended", "relay", l.addr, "error", err)
	r.mu.Lock()
	defer r.mu.Unlock()
	if l.conn == c {
		l.conn, l.worked = nil, c.lastFrame.Load()
		r.rankLocked()
	}
	r.linksChanged()
}

// linksChanged reports a change of [Relay.Links].
func (r *Relay) linksChanged() {
	r.changed()
	if r.cfg.Changed != nil {
		r.cfg.Changed()
	}
}

// serves reports whether the relay at the other end forwards packets of other nodes.
func (c *conn) serves() bool { return c.welcome.features&featureNoRelay == 0 }
