package discovery

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/time/rate"

	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/serving"
)

// Memberlist reads a whole message, up to 20 MiB, before it can tell whether the sender
// has the gossip key, and it accepts any number of connections. It closes each after 10
// s. These limits apply until then.
const (
	// maxMemberStreams limits the simultaneous connections from one node in gossip. A
	// node opens one for each network that it joins.
	maxMemberStreams = 1024
	// maxStrangerStreams and maxStrangerBytes limit the connections from all addresses
	// outside of gossip together: these are nodes that are about to join, and
	// strangers. A new node needs one or two connections and sends some kilobytes.
	// maxAddrStreams limits the connections from one such address or IPv6 /64. A new one
	// evicts an old one.
	maxStrangerStreams = 256
	maxAddrStreams     = 64
	maxStrangerBytes   = 64 << 20
)

var errStrangerBytes = errors.New("too much data from addresses that are not in gossip")

// A transport is memberlist's own, over UDP and TCP, with limits on incoming
// connections. It reaches nodes behind NAT by a link.
type transport struct {
	memberlist.NodeAwareTransport
	limits     *streamLimits
	roundTrips *roundTrips // nil: not measured
	linked     *linked     // nil: no nodes behind NAT
	streams    chan net.Conn
	closing    context.Context
	close      context.CancelFunc
	done       sync.WaitGroup
}

// listen opens the gossip sockets.
func listen(cfg *Config) (memberlist.NodeAwareTransport, error) {
	return memberlist.NewNetTransport(&memberlist.NetTransportConfig{
		BindAddrs: []string{cfg.BindAddr.String()},
		BindPort:  int(cfg.Port),
		Logger:    slog.NewLogLogger(cfg.Log.Handler(), slog.LevelDebug),
	})
}

// limitStreams returns a transport that passes on the connections to base and, unless it
// is nil, of linked, within the limits. The result owns both.
func limitStreams(base memberlist.NodeAwareTransport, linked *linked, log *slog.Logger) *transport {
	t := &transport{
		NodeAwareTransport: base,
		limits:             &streamLimits{log: log, logged: rate.Sometimes{Interval: time.Minute}, open: make(map[netip.Addr]int)},
		linked:             linked,
		streams:            make(chan net.Conn),
	}
	t.closing, t.close = context.WithCancel(context.Background())
	t.done.Go(t.accept)
	if linked != nil {
		t.done.Go(t.acceptLinked)
		t.done.Go(t.receiveLinked)
		t.done.Go(t.forwardPackets)
	}
	return t
}

// StreamCh implements [memberlist.Transport].
func (t *transport) StreamCh() <-chan net.Conn { return t.streams }

// Shutdown implements [memberlist.Transport]. It may be called again.
func (t *transport) Shutdown() error {
	err := t.NodeAwareTransport.Shutdown() // accept and forwardPackets must run until this returns
	t.close()
	if t.linked != nil {
		t.linked.close()
	}
	t.done.Wait()
	return err
}

// accept passes on the sockets' connections until the transport is closed.
func (t *transport) accept() {
	for {
		select {
		case conn := <-t.NodeAwareTransport.StreamCh():
			if budget.Swarm.Admit(conn) != nil {
				conn.Close()
				continue
			}
			s := t.limits.admit(conn)
			switch {
			case s == nil:
				conn.Close()
			case t.linked == nil:
				t.deliver(s)
			default:
				t.done.Go(func() { t.sort(s) })
			}
		case <-t.closing.Done():
			return
		}
	}
}

// deliver passes a connection to memberlist.
func (t *transport) deliver(s *stream) {
	select {
	case t.streams <- s:
	case <-t.closing.Done():
		_ = s.Close()
	}
}

// streamLimits counts the connections from other nodes and strangers.
type streamLimits struct {
	log       *slog.Logger
	logged    rate.Sometimes
	refused   atomic.Uint64
	strangers serving.Gate // connections from addresses that were no member's

	mu       sync.Mutex
	isMember func(netip.Addr) bool // whether the address belongs to a node in gossip; nil: to none
	open     map[netip.Addr]int    // connections of members, by address
	bytes    int64                 // received on open connections of strangers
}

// setMembers sets the function that reports whether an address belongs to a node in
// gossip.
func (l *streamLimits) setMembers(isMember func(netip.Addr) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.isMember = isMember
}

// admit returns conn with its limits, or nil if there are too many connections.
func (l *streamLimits) admit(conn net.Conn) *stream {
	s := &stream{Conn: conn, limits: l}
	if ap, err := netip.ParseAddrPort(conn.RemoteAddr().String()); err == nil {
		s.addr = ap.Addr().Unmap().WithZone("")
	}
	if !l.count(s) {
		l.refuse(s.addr, "too many connections")
		return nil
	}
	if s.stranger {
		l.strangers.Enter(s, maxStrangerStreams, maxAddrStreams)
	}
	return s
}

// count decides whether s is a stranger's. It reports false if it is one too many of a member.
func (l *streamLimits) count(s *stream) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	s.stranger = l.isMember == nil || !l.isMember(s.addr)
	switch {
	case s.stranger:
	case l.open[s.addr] >= maxMemberStreams:
		return false
	default:
		l.open[s.addr]++
	}
	return true
}

// refuse counts a refused connection, and logs one per minute.
func (l *streamLimits) refuse(addr netip.Addr, reason string) {
	l.refused.Add(1)
	l.logged.Do(func() {
		l.log.Warn("gossip connection refused", "from", addr, "reason", reason, "refused", l.refused.Load())
	})
}

// A stream is an incoming connection from another node or a stranger.
type stream struct {
	net.Conn
	limits   *streamLimits
	addr     netip.Addr
	stranger bool
	read     int64 // guarded by limits.mu
	closed   bool  // guarded by limits.mu
}

// Read implements [net.Conn]. It returns an error when strangers have sent too much.
func (s *stream) Read(b []byte) (int, error) {
	n, err := s.Conn.Read(b)
	if !s.stranger || n == 0 {
		return n, err
	}
	l := s.limits
	l.mu.Lock()
	defer l.mu.Unlock()
	if s.closed {
		return n, err
	}
	s.read += int64(n)
	l.bytes += int64(n)
	if l.bytes > maxStrangerBytes {
		l.refuse(s.addr, errStrangerBytes.Error())
		return 0, errStrangerBytes
	}
	return n, err
}

// Close implements [net.Conn].
func (s *stream) Close() error {
	s.release()
	return s.Conn.Close()
}

// release ends the limits of the connection, which no longer counts.
func (s *stream) release() {
	l := s.limits
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case s.closed:
	case s.stranger:
		l.strangers.Leave(s)
		l.bytes -= s.read
	case l.open[s.addr] == 1:
		delete(l.open, s.addr)
	default:
		l.open[s.addr]--
	}
	s.closed = true
}
