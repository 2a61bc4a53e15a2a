package overlay

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/nattraversal/relay"
	"github.com/ovnd/ovnd/internal/tcp/eyeballs"
)

// This file measures whether other nodes reach this one at its address. A node is reachable if
// a manager has reached it: the node asks for a dial-back, and checks which nonces arrive.
//
// A worker is reachable if the probes of TCP 7946, UDP 7946 and UDP 4789 all arrive; with --advertise-addr one is
// enough. The test is repeated after sleep and when the network changes. If the probes fail although the manager sees
// no NAT, a firewall may be blocking them, so the worker retries after 10 s, with exponential backoff up to 10 minutes.

const (
	// askTimeout limits the first question to the managers.
	askTimeout = 3 * time.Second
	// lateTime is how long nonces may arrive after the manager's answer.
	lateTime = 200 * time.Millisecond
)

// A reachVerdict is the result of a measurement.
type reachVerdict int

// The verdicts.
const (
	verdictUnknown     reachVerdict = iota // no manager answered
	verdictReachable                       // others can use the node's address
	verdictUnreachable                     // NAT, a proxy or a firewall lies between
)

// A reachProbe describes the node to measure.
type reachProbe struct {
	Addr netip.Addr // that it would advertise
	// Chosen is set if the user named Addr. One port that is reached is then enough.
	Chosen       bool
	Gossip, Data netip.AddrPort // to listen on for the nonces
	Managers     []string       // host and port of their swarm ports
	Credentials  crypto.Credentials
}

// An answer is what one manager has observed.
type answer struct {
	manager string
	relay.Observation
}

func (answer) Close() error { return nil }

// Measure asks the first manager that answers. Managers of Docker
// cannot tell, and know only reachable nodes: the verdict is then verdictReachable.
func (n reachProbe) Measure(ctx context.Context) reachVerdict {
	a, err := n.ask(ctx)
	switch {
	case errors.Is(err, relay.ErrUnsupported):
		return verdictReachable
	case err != nil:
		return verdictUnknown
	case !n.Possible(a.Observation):
		return verdictUnreachable
	}
	return n.dialBack(ctx, a.manager)
}

func verdict(reachable bool) reachVerdict {
	if reachable {
		return verdictReachable
	}
	return verdictUnreachable
}

// Possible reports whether the node may be reachable, given a manager's observation. It cannot be
// if its address is translated on the way, or is of another family than the swarm's.
func (n reachProbe) Possible(o relay.Observation) bool {
	translated := o.Local.Addr() == n.Addr && o.Seen.Addr() != n.Addr
	direct := !translated && o.Server.Is4() == n.Addr.Is4()
	return n.Chosen || direct
}

func (n reachProbe) ask(ctx context.Context) (answer, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	return eyeballs.FirstOf(ctx, n.Managers, func(ctx context.Context, manager string) (answer, error) {
		o, err := relay.Ask(ctx, relay.Ways(manager), n.Credentials, nil)
		return answer{manager, o}, err
	})
}

// dialBack listens on the node's ports while a manager sends a nonce to each.
func (n reachProbe) dialBack(ctx context.Context, manager string) reachVerdict {
	request := relay.DialBack{Addr: n.Addr, GossipPort: n.Gossip.Port(), DataPort: n.Data.Port()}
	_, _ = rand.Read(request.Nonce[:]) // never fails (crypto/rand)
	l, err := listen(n.Gossip, n.Data, request.Nonce[:])
	if err != nil {
		return verdictUnknown
	}
	_, err = relay.Ask(ctx, relay.Ways(manager), n.Credentials, &request)
	arrived := l.finish()
	if err != nil {
		return verdictUnknown
	}
	anySuffices := n.Chosen && arrived > 0
	return verdict(arrived == len(l.sockets) || anySuffices)
}

// A socket is a TCP listener or a UDP socket.
type socket interface {
	io.Closer
	SetDeadline(time.Time) error
}

// A listener waits for a nonce on the three ports of a node.
type listener struct {
	nonce   []byte
	sockets []socket
	arrived atomic.Int32
	reading sync.WaitGroup
}

func listen(gossip, data netip.AddrPort, nonce []byte) (*listener, error) {
	l := &listener{nonce: nonce}
	tcp, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(gossip))
	if err != nil {
		return nil, err
	}
	l.sockets = append(l.sockets, tcp)
	l.reading.Go(func() { l.readTCP(tcp) })
	for _, at := range []netip.AddrPort{gossip, data} {
		udp, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
		if err != nil {
			l.finish()
			return nil, err
		}
		l.sockets = append(l.sockets, udp)
		l.reading.Go(func() { l.readUDP(udp) })
	}
	return l, nil
}

// readTCP waits for a connection with the nonce. Other nodes may try to gossip meanwhile.
func (l *listener) readTCP(tcp *net.TCPListener) {
	for {
		conn, err := tcp.Accept()
		if err != nil {
			return
		}
		b := make([]byte, len(l.nonce))
		_ = conn.SetDeadline(time.Now().Add(time.Second))
		_, _ = io.ReadFull(conn, b)
		_ = conn.Close()
		if bytes.Equal(b, l.nonce) {
			l.arrived.Add(1)
			return
		}
	}
}

func (l *listener) readUDP(udp *net.UDPConn) {
	b := make([]byte, len(l.nonce)+1)
	for {
		n, err := udp.Read(b)
		if err != nil {
			return
		}
		if slices.Equal(b[:n], l.nonce) {
			l.arrived.Add(1)
			return
		}
	}
}

// finish waits for late nonces, closes the sockets, and returns how many sockets have received the nonce.
func (l *listener) finish() int {
	for _, s := range l.sockets {
		_ = s.SetDeadline(time.Now().Add(lateTime))
	}
	l.reading.Wait()
	for _, s := range l.sockets {
		_ = s.Close()
	}
	return int(l.arrived.Load())
}
