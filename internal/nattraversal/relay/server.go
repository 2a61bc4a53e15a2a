package relay

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"golang.org/x/time/rate"

	"github.com/ovnd/ovnd/encap"
)

const (
	maxConnections     = 4096
	maxNodeConnections = 4
	maxHandshakes      = 256
	maxAddrHandshakes  = 64
	handshakeTime      = 10 * time.Second
	clientRate         = 125_000_000 // bytes/s
	clientBurst        = 4 << 20
	readerLen          = 16 << 10
)

// errObserver ends a connection that only asked for its source address.
var errObserver = errors.New("the client connected only to learn its reflexive address")

// Accept serves a connection of another node, whose first bytes are a TLS ClientHello that
// nobody has read. It takes ownership of the connection and does not block. Before Run and
// after its end the connection is closed.
func (r *Relay) Accept(nc net.Conn) {
	if !r.spawn(func() { r.serve(nc) }) {
		_ = nc.Close()
	}
}

func (r *Relay) serve(nc net.Conn) {
	defer nc.Close()
	defer context.AfterFunc(r.ctx, func() { _ = nc.Close() })()
	c, err := r.admit(nc)
	if errors.Is(err, errObserver) {
		return
	}
	if err != nil {
		r.log.Debug("relay: refused a connection", "from", nc.RemoteAddr(), "error", err)
		return
	}
	defer r.announce(c)
	defer r.clients.remove(c)
	r.announce(c)
	r.changed()
	err = c.run(func(kind Kind, to netip.Addr, b []byte) {
		isPresence := kind == present || kind == gone
		if c.manager && isPresence {
			r.clients.learn(c, kind, to, b)
		} else {
			r.forward(c, kind, to, b)
		}
	})
	r.log.Debug("relay: a node's connection ended", "node", c.node, "error", err)
}

// admit does the handshake with a client.
func (r *Relay) admit(nc net.Conn) (*conn, error) {
	seen := addrPort(nc.RemoteAddr())
	r.handshakes.Enter(nc, maxHandshakes, maxAddrHandshakes)
	defer r.handshakes.Leave(nc)
	_ = nc.SetDeadline(time.Now().Add(handshakeTime))
	own, err := r.cfg.Credentials()
	if err != nil {
		return nil, err
	}
	s := newStream(nc)
	s.ctx, s.limit = r.ctx, rate.NewLimiter(clientRate, clientBurst)
	t := tls.Server(s, tlsConfig(own, r.removed))
	if err := t.HandshakeContext(r.ctx); err != nil {
		return nil, err
	}
	reader := bufio.NewReaderSize(t, readerLen)
	kind, addr, b, err := readFrame(reader)
	if err != nil {
		return nil, err
	}
	if kind != hello {
		return nil, fmt.Errorf("the first frame is of kind %d, not a hello", kind)
	}
	m := parseHello(b)
	_, _ = reader.Discard(len(b))
	if addr.IsUnspecified() { // see Observe
		if m.dialBack != nil {
			m.dialBack.run(r.ctx, seen.Addr(), addrPort(nc.LocalAddr()).Addr())
		}
		_, err := t.Write(appendFrame(nil, welcome, r.cfg.Addr, r.welcome(seen, false)))
		return nil, errors.Join(errObserver, err)
	}
	_ = nc.SetDeadline(time.Time{})
	c := r.newConn(s, t, reader)
	c.self, c.instance = encap.NodeAddr(own.NodeID), m.instance
	return c, r.register(c, addr, seen)
}

// register makes a client known by its node ID, and by the address that it announced if its
// connection comes from there. Managers are trusted with their address, as with all others.
func (r *Relay) register(c *conn, addr netip.Addr, seen netip.AddrPort) error {
	c.addr = encap.NodeAddr(c.node)
	trusted := c.manager && !encap.IsNodeAddr(addr)
	if addr == seen.Addr() || trusted {
		c.claimed = addr
	}
	if !r.clients.add(c, r.now()) {
		return errors.New("too many connections")
	}
	c.sendControl(welcome, r.cfg.Addr, nil, r.welcome(seen, addr == c.source()))
	if r.removed(c.node) { // meanwhile
		r.clients.remove(c)
		return fmt.Errorf("node %s was removed from the swarm", c.node)
	}
	return nil
}

// welcome returns the payload of the answer to hello.
func (r *Relay) welcome(seen netip.AddrPort, accepted bool) []byte {
	m := welcomeMessage{seen: seen, accepted: accepted, features: featureExtended}
	if !r.cfg.Serve {
		m.features |= featureNoRelay
	}
	return m.encode()
}

// forward passes on a packet of a client.
func (r *Relay) forward(c *conn, sent Kind, to netip.Addr, b []byte) {
	kind := sent &^ attempts
	if !kind.valid() || len(b) > maxPayload {
		r.stats.invalid.Add(1)
		return
	}
	if c.clone.Load() {
		r.stats.clone.Add(1)
		return
	}
	if to == r.cfg.Addr || to == c.self {
		r.receive(c.source(), kind, b)
		return
	}
	if r.cfg.Serve {
		if r.deliver(kind, c.source(), to, b) || r.sendOnward(kind, c.source(), to, b) {
			return
		}
	}
	if c.sendControl(absent, to, []byte{byte(sent)}, b) {
		r.stats.refused.Add(1)
	} else {
		r.stats.queueFull.Add(1)
	}
}

// deliver passes another node's packet to a client. It reports false if there is no such client.
func (r *Relay) deliver(kind Kind, from, to netip.Addr, b []byte) bool {
	dest := r.clients.find(to)
	if dest == nil || dest.source() == from || dest.suspect(r.now()) {
		return false
	}
	if dropped := dest.enqueue(kind, from, b, true); dropped != nil {
		dropped.Add(1)
	}
	return true
}

func (r *Relay) receive(from netip.Addr, kind Kind, b []byte) {
	r.touch(kind, b, r.now())
	r.stats.received.Add(1)
	r.cfg.Receive(from, kind, b)
}

func addrPort(a net.Addr) netip.AddrPort {
	ap, err := netip.ParseAddrPort(a.String())
	if err != nil {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(ap.Addr().Unmap().WithZone(""), ap.Port())
}
