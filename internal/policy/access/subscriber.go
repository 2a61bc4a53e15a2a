package access

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/tcp/clienthello"
	"github.com/ovnd/ovnd/internal/tcp/eyeballs"
	"github.com/ovnd/ovnd/internal/tcp/httpconnect"
	"github.com/ovnd/ovnd/internal/tcp/liveness"
	"github.com/ovnd/ovnd/internal/tcp/serving"
	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// maxMessage limits a message in bytes: the state of some 300,000 tasks.
	maxMessage = 64 << 20
	// oldManagersRetry is the delay while no manager speaks the protocol.
	oldManagersRetry = 30 * time.Second
)

var errOldManager = errors.New("the manager is Docker's, or runs a version of ovnd without rules")

// A Subscriber keeps an enforcer's policy current: from the node's own feed on a manager, else from any manager.
type Subscriber struct {
	enforcer *Enforcer
	own      *Feed
	managers func() []string
	log      *slog.Logger
	wake     chan struct{}
	current  atomic.Pointer[subscription] // nil: none
}

// A subscription is a connection to a manager's feed, with its first message.
type subscription struct {
	*tls.Conn
	limit io.LimitedReader
	lines *json.Decoder
	first policy.Change
}

// NewSubscriber returns a subscriber. managers returns the addresses to try, as HOST:PORT; none on a manager.
func NewSubscriber(e *Enforcer, own *Feed, managers func() []string, log *slog.Logger) *Subscriber {
	return &Subscriber{enforcer: e, own: own, managers: managers, log: log, wake: make(chan struct{}, 1)}
}

// Wake makes the subscriber try the managers now, unless it has a connection whose address the machine still has.
func (s *Subscriber) Wake() {
	if c := s.current.Load(); c != nil && !netmon.IsLocal(serving.AddrPort(c.LocalAddr()).Addr()) {
		_ = c.NetConn().Close()
	}
	wakeup.Signal(s.wake)
}

// Run follows the managers until ctx ends.
func (s *Subscriber) Run(ctx context.Context) {
	delays := liveness.Pauses()
	for onlyOldSince := time.Now(); ; {
		began := time.Now()
		err := s.follow(ctx)
		s.enforcer.lose(err)
		s.log.Debug("no manager sends the rules", "error", err)
		if time.Since(began) > messageTimeout+heartbeat {
			delays.Reset()
		}
		delay, available := liveness.Jitter(delays.Next()), s.own.Available()
		if !errors.Is(err, errOldManager) {
			onlyOldSince = time.Now()
		} else if time.Since(onlyOldSince) > liveness.Timeout { // a new manager may just be starting
			delay = oldManagersRetry
		}
		if wakeup.Closed(available) {
			available, delay = nil, min(delay, 2*liveness.MinPause) // raft elects a leader
		}
		select {
		case <-ctx.Done():
			return
		case <-s.wake:
			delays.Reset()
			onlyOldSince = time.Now()
		case <-available:
		case <-time.After(delay):
		}
	}
}

// follow follows one manager until that fails.
func (s *Subscriber) follow(ctx context.Context) error {
	if wakeup.Closed(s.own.Available()) {
		return s.own.serve(ctx, "", s.enforcer.receive)
	}
	c, err := s.subscribe(ctx)
	if err != nil {
		return err
	}
	s.current.Store(c)
	defer s.current.Store(nil)
	defer c.Close() //nolint:errcheck // it only reads
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	for change := c.first; err == nil; {
		if err = s.enforcer.receive(&change); err == nil {
			change, err = c.next(silenceLimit)
		}
	}
	return err
}

// subscribe returns a connection to the first manager that sends a state which is not older than the node's.
func (s *Subscriber) subscribe(ctx context.Context) (*subscription, error) {
	addrs := s.managers()
	if len(addrs) == 0 {
		return nil, errNoStore
	}
	ctx, cancel := context.WithTimeout(ctx, messageTimeout)
	defer cancel()
	return eyeballs.FirstOf(ctx, rand.Perm(len(addrs)), func(ctx context.Context, i int) (*subscription, error) {
		dial := func(ctx context.Context) (net.Conn, error) { return liveness.Dial(ctx, addrs[i]) }
		return httpconnect.Handshake(ctx, addrs[i], dial, s.handshake)
	})
}

func (s *Subscriber) handshake(ctx context.Context, conn net.Conn) (*subscription, error) {
	config, err := s.own.tls()
	if err != nil {
		return nil, err
	}
	config.NextProtos = []string{Protocol}
	c := &subscription{Conn: tls.Client(conn, config)}
	err = c.HandshakeContext(ctx)
	switch state := c.ConnectionState(); {
	case clienthello.IsALPNRefused(err), err == nil && state.NegotiatedProtocol != Protocol:
		return nil, errOldManager
	case err != nil:
		return nil, err
	case !crypto.IsManager(state.PeerCertificates[0]):
		return nil, fmt.Errorf("%s is not a manager", conn.RemoteAddr())
	}
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	c.limit.R = c.Conn
	c.lines = json.NewDecoder(&c.limit)
	if c.first, err = c.next(messageTimeout); err != nil {
		return nil, fmt.Errorf("manager %s sends no rules: %w", conn.RemoteAddr(), err)
	}
	return c, s.enforcer.checkVersion(&c.first)
}

func (c *subscription) next(timeout time.Duration) (change policy.Change, err error) {
	c.limit.N = maxMessage
	_ = c.SetReadDeadline(time.Now().Add(timeout))
	err = c.lines.Decode(&change)
	return change, err
}

// Close closes the connection without waiting for the other end.
func (c *subscription) Close() error { return c.NetConn().Close() }
