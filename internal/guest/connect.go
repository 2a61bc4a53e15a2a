package guest

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
	"github.com/ovnd/ovnd/internal/tcp/eyeballs"
	"github.com/ovnd/ovnd/internal/tcp/liveness"
)

const (
	// welcomeTimeout limits the answer to a hello, for which a manager may have to write to raft.
	welcomeTimeout = 15 * time.Second

	// The pause between two rounds follows package liveness while a packet or a request waits, and while others wait
	// for a guest that reaches no manager. If a manager answers but fails, it may be overloaded, so the pause of such a
	// guest grows to maxBusyPause. For any other guest it grows to maxIdlePause, which spares an offline laptop's battery.
	maxBusyPause = 4 * time.Second
	maxIdlePause = 30 * time.Second
	// stableAfter is the age from which a connection's end resets the backoff.
	stableAfter = 5 * time.Second
	// unknownRounds is how often a new guest asks managers that do not know its invitation: a follower
	// may not have it yet.
	unknownRounds = 4
	// forgottenAfter is how long a guest that has joined takes that answer for a manager's start.
	forgottenAfter = 10 * time.Second
)

var (
	errUnknown    = errors.New("it does not know the invitation, which belongs to another swarm or ended long ago")
	errOldManager = buildinfo.TooOld("the manager", wire.ReleasesWithoutRevision)
)

// noManager returns the error of a guest without a connection.
func noManager(cause error) error {
	return cerrdefs.ErrUnavailable.WithMessage("no manager answers: " + strings.ReplaceAll(cause.Error(), "\n", "; "))
}

// run keeps a connection until ctx or the guest's access ends.
func (c *Client) run(ctx context.Context) {
	defer c.networks.clear()
	delay, welcomed := backoff.New(liveness.MinPause, maxIdlePause), false
	var unknownSince time.Time
	for round := 1; ; round++ {
		began := time.Now()
		s, err := c.open(ctx, c.identity.managers(), false)
		if err == nil {
			welcomed = true
			c.forgotten.Store(false)
			s, err = c.roam(ctx, s)
		}
		switch {
		case ctx.Err() != nil || c.Err() != nil:
			return
		case errors.Is(err, ErrEnded) && !welcomed && c.identity.renew():
			continue
		case s == nil && welcomed && c.wasAwayTooLong(err) && c.identity.replaceKey():
			c.log.Info("joining again: the swarm has removed this guest because it was away too long")
			c.setDisconnected(noManager(err), false)
			continue
		case c.isFinal(err, round):
			c.log.Error("this guest has no access", "error", err)
			c.setDisconnected(err, true)
			return
		case s != nil && time.Since(began) > stableAfter:
			delay.Reset()
		}
		if s != nil {
			c.log.Info("lost the connection to the manager", "manager", s.manager, "error", err)
		}
		unknownSince = c.noteUnknown(unknownSince, err)
		c.setDisconnected(noManager(err), false)
		c.pause(ctx, min(delay.Next(), c.pauseLimit(err)))
	}
}

// wasAwayTooLong reports whether the swarm has ended an ephemeral guest only because it took it for dead, as after a
// long freeze of its container. A guest that somebody has removed does not come back by itself.
func (c *Client) wasAwayTooLong(err error) bool {
	says := func(reason string) bool { return strings.Contains(err.Error(), reason) }
	return c.cfg.Dir == "" && c.identity.hasJoined() && errors.Is(err, ErrEnded) && (says(wire.ReasonAway) || says(wire.ReasonNoRecord))
}

// noteUnknown returns since when the managers have not known the invitation, after a round that has ended with err.
func (c *Client) noteUnknown(since time.Time, err error) time.Time {
	if !errors.Is(err, errUnknown) {
		c.forgotten.Store(false)
		return time.Time{}
	}
	if since.IsZero() {
		return time.Now()
	}
	if time.Since(since) > forgottenAfter && !c.forgotten.Swap(true) {
		c.log.Error("the manager does not know this guest's invitation: if it has started a new swarm, the guest needs a new invitation", "error", err)
	}
	return since
}

// isFinal reports whether further attempts would fail in the same way.
func (c *Client) isFinal(err error, round int) bool {
	if refusal, ok := errors.AsType[*wire.Error](err); ok {
		// No other program has the key of an ephemeral sidecar: a manager has recorded an old connection late.
		isMistaken := refusal.Code == wire.CodeSuperseded && c.cfg.Moves && c.cfg.Dir == ""
		return !cerrdefs.IsUnavailable(refusal) && !isMistaken
	}
	wrong := errors.Is(err, errUnknown) || errors.Is(err, wire.ErrWrongManager) || errors.Is(err, errOldManager)
	if errors.Is(err, errNotSaved) {
		return true
	}
	return wrong && round >= unknownRounds && !c.identity.hasJoined()
}

// pauseLimit returns the longest pause after a round that has ended with err.
func (c *Client) pauseLimit(err error) time.Duration {
	// Others cannot wake the guest, so it has to come by itself for its clients and for the data of its connections.
	isAwaited := c.cfg.Moves || c.pingInterval() < wire.KeepAlive || len(c.conns.Flows()) > 0
	switch {
	case !isAwaited:
		return maxIdlePause
	case liveness.IsUnreachable(err):
		return liveness.MaxPause
	}
	return maxBusyPause
}

// pause waits with jitter, so that the guests of a restarted manager do not all come at once.
func (c *Client) pause(ctx context.Context, delay time.Duration) {
	delay = liveness.Jitter(delay)
	least := min(delay, liveness.MaxPause)
	if !backoff.Sleep(ctx, least) {
		return
	}
	select {
	case <-ctx.Done():
	case <-c.retry:
	case <-time.After(delay - least):
	}
}

// errNotSaved ends a guest that could not come back as itself.
var errNotSaved = errors.New("choose another state directory")

// open returns a connection on which one of some managers has welcomed the guest. hasLink is as in [wire.Hello].
func (c *Client) open(ctx context.Context, managers []string, hasLink bool) (*session, error) {
	conn, err := eyeballs.FirstOf(ctx, managers, c.dial)
	if err != nil {
		return nil, liveness.Classify(err)
	}
	s, first := newSession(c, conn), !c.identity.hasJoined()
	s.inheritFault(c.latest.Swap(s))
	s.kept, s.hasLink = c.endpointKeys(), hasLink
	w, err := s.greet(ctx)
	if err != nil {
		s.abandon()
		c.identity.postpone(conn.manager)
		return nil, err
	}
	if err := c.identity.setWelcome(conn.manager, *w); err != nil && first {
		s.abandon()
		return nil, fmt.Errorf("%w: %w", err, errNotSaved)
	}
	if w.Index != 0 && conn.direct && !c.cfg.NoUDP {
		if err := s.openUDP(conn.RemoteAddr(), w); err != nil {
			c.log.Warn("cannot set up UDP: packets use only the TLS connection", "error", err)
		}
	}
	c.log.Info("connected to a manager", "manager", conn.manager, "guest", w.GuestID)
	return s, nil
}

// sendHello sends the first message, unless the guest has been closed.
func (s *session) sendHello() error {
	defer close(s.greeted)
	c := s.c
	if err := c.Err(); err != nil {
		return err
	}
	hello := &wire.Hello{
		Hostname: c.cfg.Hostname, OS: runtime.GOOS + "/" + runtime.GOARCH, Version: c.cfg.Version,
		Ephemeral: c.cfg.Dir == "", AES: wire.HasAES(), Rekey: true, Moves: c.cfg.Moves, Endpoints: s.kept,
		Revision: wire.Revision, HasLink: s.hasLink, Secret: c.identity.secretToJoin(),
	}
	return s.link.Write(&wire.Message{Hello: hello})
}

func (s *session) greet(ctx context.Context) (*wire.Welcome, error) {
	ctx, cancel := context.WithTimeout(ctx, welcomeTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, s.link.Abort)()
	if err := s.sendHello(); err != nil {
		return nil, err
	}
	m, err := s.link.Read()
	switch {
	case err != nil:
		return nil, fmt.Errorf("waiting for the manager's welcome: %w", err)
	case m.ID != 0: // the answer to a goodbye has overtaken the welcome
		s.answer(m)
		return nil, errLinkLost
	case m.Error != nil:
		return nil, m.Error
	case m.Welcome == nil || m.Welcome.GuestID == "":
		return nil, fmt.Errorf("%w: the manager has sent no welcome message", wire.ErrProtocol)
	case m.Welcome.Revision < wire.Revision:
		return nil, errOldManager
	}
	return cleanWelcome(m.Welcome), nil
}

// cleanWelcome makes the texts of w printable, in place.
func cleanWelcome(w *wire.Welcome) *wire.Welcome {
	w.GuestID, w.Invitation = wire.Printable(w.GuestID), wire.Printable(w.Invitation)
	w.Networks, w.Replace = printable(w.Networks), printable(w.Replace)
	w.Allow = printable(w.Allow)
	return w
}

// printable applies [wire.Printable] to a list, in place.
func printable(list []string) []string {
	for i, s := range list {
		list[i] = wire.Printable(s)
	}
	return list
}
