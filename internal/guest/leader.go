package guest

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/util/backoff"
	"github.com/ovnd/ovnd/internal/util/syncs"
)

// The pause before a guest asks the other managers for a leader grows from minLeaderPause, which outlasts
// an election, to maxLeaderPause.
const (
	minLeaderPause = 3 * time.Second
	maxLeaderPause = 10 * time.Second
)

var (
	errNoLeader = errors.New("it has no leader")
	errCutOff   = errors.New("the manager is cut off from the swarm, and another one is not")
)

func (s *session) setLeader(known bool) {
	s.noLeader.Store(!known)
	if !known {
		syncs.Signal(s.leaderLost)
	}
}

// followLeader calls leave when the session's manager has no leader and another one has. While none has one
// the session stays, with its connections.
func (s *session) followLeader(ctx context.Context, leave func(error)) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.leaderLost:
		}
		if better := s.findBetter(ctx); better != "" {
			s.c.identity.prefer(better, s.manager)
			leave(errCutOff)
			return
		}
	}
}

// findBetter returns another manager that has a leader, or "" once the session's own has one again.
func (s *session) findBetter(ctx context.Context) string {
	pauses := backoff.New(minLeaderPause, maxLeaderPause)
	for backoff.Sleep(ctx, pauses.Next()+rand.N(time.Second)) && s.noLeader.Load() {
		others := slices.DeleteFunc(s.c.identity.managers(), func(addr string) bool { return addr == s.manager })
		conn, err := firstOf(ctx, others, s.c.askForLeader)
		if err == nil && s.noLeader.Load() {
			return conn.manager
		}
	}
	return ""
}

// askForLeader returns a closed connection if a manager may have a leader. It sends no hello, which would
// end the guest's present connection.
func (c *Client) askForLeader(ctx context.Context, addr string) (*managerConn, error) {
	conn, err := c.dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	link := wire.New(wire.Config{Conn: conn.Conn, Deliver: func([]byte, int) {}, Counters: new(wire.Counters)})
	defer link.Close()
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, link.Abort)()
	if err := link.Write(&wire.Message{AskLeader: true}); err != nil {
		return nil, err
	}
	switch m, err := link.Read(); {
	case errors.Is(err, io.EOF): // a version that does not know the question is worth a try
	case err != nil:
		return nil, err
	case m.Leader == nil || !m.Leader.Known:
		return nil, errNoLeader
	}
	return conn, nil
}
