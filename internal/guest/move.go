package guest

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/tcp/eyeballs"
)

// A guest moves to another manager while its link still works: if its manager is cut off from the swarm and, as a
// sidecar, also if its manager stops, its link is bad, or another manager ranks higher (home.go). It stays the same guest,
// so no connection notices more than a short delay:
//
//  1. It says hello to the other manager, and resumes its addresses there. Packets still take the old link.
//  2. Its packets take the new link.
//  3. When gossip has told the other nodes, it closes the old link.

const (
	// The pause between two looks for a better manager grows from minLookPause to maxLookPause. Without a leader it
	// grows only to maxLeaderPause.
	minLookPause   = 2 * time.Second
	maxLeaderPause = 10 * time.Second
	maxLookPause   = time.Minute
	// leaderLag is how much later than another manager the guest's own may report a new leader.
	leaderLag = 3 * time.Second
	// leavePause is the time between two attempts to leave a manager that stops.
	leavePause = 300 * time.Millisecond
	// overlapTime is the time between the steps 2 and 3. If the old manager withdrew an instance before the new one's
	// announcement has arrived, a service could be without backends. It is short, because the old manager's own tasks
	// know of the move only afterwards.
	overlapTime = 500 * time.Millisecond
)

var (
	errNoLeader = errors.New("it has no leader")
	errMoved    = errors.New("the guest has connected to another manager")
)

// roam serves a session, and those to which the guest moves from it. It returns the last one, and why that has ended.
func (c *Client) roam(ctx context.Context, s *session) (*session, error) {
	s.start(ctx)
	for {
		managers, why := s.awaitBetter()
		if managers == nil {
			return s, s.wait()
		}
		next, err := c.move(ctx, s, managers)
		switch {
		case err == nil:
			c.log.Info("moved to another manager", "manager", next.manager, "reason", why)
			s = next
		case s.ctx.Err() != nil: // if the manager has called it superseded, that was by this attempt
			_ = s.wait()
			// Only the text is passed on: isFinal would end the guest for a wrapped refusal, and it has to reconnect.
			return s, errors.New(err.Error())
		default:
			c.log.Debug("cannot move to another manager", "reason", why, "error", err)
			backoff.Sleep(s.ctx, leavePause)
		}
	}
}

// move returns a session at one of some managers that has taken over from old.
func (c *Client) move(ctx context.Context, old *session, managers []string) (*session, error) {
	// A link without a leader does not count as working, so the next manager need not have the guest in its gossip.
	next, err := c.open(ctx, managers, !old.noLeader.Load())
	if err != nil {
		c.latest.Store(old)
		c.setReady(old) // for the requests that have waited
		return nil, err
	}
	old.mute() // from now on it misses news, so it has to end even if the next one fails
	defer func() { old.end(errMoved); _ = old.wait() }()
	next.start(ctx)
	select {
	case <-next.resumed:
		backoff.Sleep(next.ctx, overlapTime)
		return next, nil
	case <-next.ctx.Done():
		c.identity.postpone(next.manager)
		return nil, next.wait()
	}
}

// awaitBetter returns the managers to which the guest should move, and why. It returns nil when the session ends.
func (s *session) awaitBetter() (managers []string, why string) {
	select {
	case <-s.resumed:
	case <-s.ctx.Done():
	}
	for settled := false; s.ctx.Err() == nil; {
		if s.staying.Err() != nil {
			return append(s.otherManagers(), s.manager), "its manager is stopping" // as a name, its own may lead to others too
		}
		select {
		case <-s.staying.Done():
		case <-s.managerNews:
			s.looks, settled = 0, false
		case <-s.nextLook(settled):
			var better string
			if s.noLeader.Load() {
				better, why = s.findLeader(), "its manager is cut off from the swarm"
			} else {
				better, settled = s.findHome()
				why = "sidecars spread over the nearest managers"
				if fault := s.fault.Load(); fault != nil {
					why = "its link " + fault.text
				}
			}
			if better != "" {
				return []string{better}, why
			}
		}
	}
	return nil, ""
}

func (s *session) otherManagers() []string {
	return slices.DeleteFunc(s.c.identity.managers(), func(addr string) bool { return addr == s.manager })
}

// nextLook returns a channel for the next look for a better manager, with jitter. It is nil if none is needed.
func (s *session) nextLook(settled bool) <-chan time.Time {
	limit := maxLookPause
	if s.noLeader.Load() {
		limit = maxLeaderPause
	} else if settled || !s.c.cfg.Moves {
		return nil
	}
	s.looks++
	return time.After(backoff.Delay(minLookPause, limit, s.looks-1) + rand.N(time.Second))
}

// findLeader returns another manager that has a leader while the session's own has none, or "". So an election moves
// nobody: it ends on all managers at about the same time.
func (s *session) findLeader() string {
	found, err := eyeballs.FirstOf(s.ctx, s.otherManagers(), s.c.askForLeader)
	if err != nil || !backoff.Sleep(s.ctx, leaderLag) || !s.noLeader.Load() {
		return ""
	}
	return found.manager
}

// A candidate is a closed connection to a manager that may have a leader.
type candidate struct {
	*managerConn
	name string // see [wire.Leader.Manager]
}

func (c *Client) askForLeader(ctx context.Context, addr string) (*candidate, error) {
	conn, err := c.dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	switch m, err := conn.ask(ctx, &wire.Message{AskLeader: true}); {
	case err != nil:
		return nil, err
	case m.Leader == nil || !m.Leader.Known:
		return nil, errNoLeader
	default:
		return &candidate{conn, m.Leader.Manager}, nil
	}
}
