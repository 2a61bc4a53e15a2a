package relay

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/ovnd/ovnd/crypto"
)

const (
	defaultPort = 7946 // gossip
	relayCount  = 3    // relays with which a node behind NAT keeps connections
	maxTried    = 16   // relays of the list to which connections are attempted
	maxLinks    = 1024
	idleTime    = 5 * time.Minute
	minRetry    = 200 * time.Millisecond
	maxRetry    = 10 * time.Second
	stableTime  = 10 * time.Second
)

// A link is a connection that this node opens, and opens again when it ends, as long as it
// is wanted. Relay.mu guards its fields, except warned, which belongs to its goroutine.
type link struct {
	addr   netip.AddrPort
	conn   *conn         // nil while it is not connected
	failed bool          // the last attempt failed
	wanted int64         // when it was needed last
	warned bool          // that the relay did not accept this node's address
	retry  chan struct{} // ends the delay before the next attempt
	check  chan struct{} // the connection has stopped answering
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
		if !r.spawnLocked(func() { r.keep(l) }) {
			return nil
		}
		r.links[addr] = l
	}
	l.wanted = max(l.wanted, now)
	return l
}

// planLocked opens connections to the first relays that answer, if this node needs relays.
func (r *Relay) planLocked(now int64) {
	if r.isClient() {
		r.useRelays = now
	}
	if r.useRelays == 0 || now-r.useRelays > int64(idleTime) {
		return
	}
	good := 0
	for i, a := range r.relays {
		if good == relayCount || i == maxTried {
			break
		}
		l := r.linkLocked(a, r.useRelays)
		if l != nil && !l.failed && (l.conn == nil || !l.conn.suspect(now)) {
			good++
		}
	}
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
		if l := r.links[a]; l != nil && l.conn != nil {
			r.order = append(r.order, l)
		}
	}
	slices.SortStableFunc(r.order, func(a, b *link) int { return int(rtt(a) - rtt(b)) })
}

// idle reports whether the link has not been used for some time.
func (l *link) idle(now int64) bool {
	used := l.wanted
	if l.conn != nil {
		used = max(used, l.conn.active.Load())
	}
	return now-used > int64(idleTime)
}

// checkLinksLocked closes connections that are no longer wanted. It has those replaced that have
// stopped answering, since a router may have forgotten them, and those whose certificates
// end soon.
func (r *Relay) checkLinksLocked(now int64) {
	for _, l := range r.links {
		switch {
		case l.conn == nil:
		case l.idle(now):
			l.conn.close()
		case l.conn.suspect(now) || now > l.conn.renew:
			signal(l.check)
		}
	}
}

// keep keeps a link's connection while it is wanted. A connection that has stopped answering
// stays until another one is open.
func (r *Relay) keep(l *link) {
	delay := minRetry
	for {
		c, ended := r.current(l)
		if ended {
			return
		}
		if c == nil {
			var err error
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
				delay = minRetry
				continue
			}
		}
		select {
		case <-r.ctx.Done():
		case <-l.retry:
			delay = minRetry
		case <-time.After(delay):
			delay = min(2*delay, maxRetry)
		}
	}
}

// current returns the link's connection if it answers. It removes the link if it is no
// longer wanted.
func (r *Relay) current(l *link) (c *conn, ended bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	if r.ctx.Err() != nil || l.idle(now) {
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

// connect opens a link's connection, in place of the one that it may have.
func (r *Relay) connect(l *link) (*conn, error) {
	c, err := r.openLink(l)
	r.mu.Lock()
	defer r.mu.Unlock()
	defer r.changed()
	l.failed = err != nil
	if err != nil {
		return nil, err
	}
	if !r.spawnLocked(func() { r.use(l, c) }) {
		c.close()
		return nil, r.ctx.Err()
	}
	if l.conn != nil {
		l.conn.close()
	}
	l.conn = c
	return c, nil
}

func (r *Relay) openLink(l *link) (*conn, error) {
	own, err := r.cfg.Credentials()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(r.ctx, handshakeTime)
	defer cancel()
	o, err := open(ctx, l.addr, r.cfg.Addr, own, r.removed)
	if err != nil {
		return nil, err
	}
	c := r.newConn(o.stream, o.tls, o.reader)
	c.addr = l.addr.Addr()
	c.rtt.Store(int64(o.rtt))
	expires := c.expires
	if leaf, err := x509.ParseCertificate(own.Chain[0]); err == nil && leaf.NotAfter.Before(expires) {
		expires = leaf.NotAfter
	}
	c.renew = c.opened + int64(max(time.Until(expires)*9/10, time.Minute))
	if !o.accepted && !l.warned {
		l.warned = true
		r.log.Warn("relay: other nodes cannot send to this node's address by this relay: the connection comes from another address, or another node has this one",
			"relay", l.addr, "address", r.cfg.Addr, "seen", o.seen)
	}
	return c, nil
}

// use receives packets by a link's connection until it ends.
func (r *Relay) use(l *link, c *conn) {
	defer context.AfterFunc(r.ctx, c.close)()
	if r.removed(c.node) { // since the handshake
		c.close()
	}
	err := c.run(func(kind Kind, from netip.Addr, b []byte) {
		switch {
		case kind == absent:
			r.returned(l, from, b)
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
		l.conn = nil
		r.rankLocked()
	}
	r.changed()
}

// An opened connection, after the handshake of this protocol.
type opened struct {
	welcomeMessage
	stream *stream
	tls    *tls.Conn
	reader *bufio.Reader
	rtt    time.Duration
}

// open connects to a relay and announces addr there.
func open(ctx context.Context, relay netip.AddrPort, addr netip.Addr, own crypto.Credentials, removed func(string) bool) (*opened, error) {
	nc, err := dial(ctx, relay, addr)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = nc.Close() })
	o := &opened{stream: newStream(nc)}
	o.tls = tls.Client(o.stream, tlsConfig(own, removed))
	if err = o.greet(ctx, addr); err == nil && !stop() {
		err = ctx.Err()
	}
	if err != nil {
		stop()
		_ = nc.Close()
		return nil, err
	}
	return o, nil
}

func (o *opened) greet(ctx context.Context, addr netip.Addr) error {
	if err := o.tls.HandshakeContext(ctx); err != nil {
		return err
	}
	sent := time.Now()
	if _, err := o.tls.Write(appendHeader(nil, hello, addr, 0)); err != nil {
		return err
	}
	o.reader = bufio.NewReaderSize(o.tls, readerLen)
	kind, _, b, err := readFrame(o.reader)
	if err != nil {
		return err
	}
	o.rtt = time.Since(sent)
	var ok bool
	if o.welcomeMessage, ok = parseWelcome(b); !ok || kind != welcome {
		return errors.New("the relay's answer is malformed")
	}
	_, _ = o.reader.Discard(len(b))
	return nil
}

// Observe connects to a relay. It returns the address from which this machine's connection
// arrives there, and the local one: they differ behind NAT. err is not nil if no relay of
// this swarm answers, for example because that node runs an older version, or Docker.
func Observe(ctx context.Context, relay netip.AddrPort, cred crypto.Credentials) (seen, local netip.AddrPort, err error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTime)
	defer cancel()
	o, err := open(ctx, relay, netip.IPv6Unspecified(), cred, func(string) bool { return false })
	if err != nil {
		return seen, local, err
	}
	defer o.stream.Close()
	return o.seen, addrPort(o.stream.LocalAddr()), nil
}
