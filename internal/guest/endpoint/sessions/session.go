package sessions

import (
	"cmp"
	"context"
	"net"
	"time"

	"github.com/ovnd/ovnd/api/types"
)

const (
	// stopTimeout is how long a session may take to stop.
	stopTimeout = 5 * time.Second
	// maxNotices is the number of messages that are buffered for the client of a session.
	maxNotices = 16
)

// notices are messages for the client that opened a session.
type notices chan string

// Notify queues a message. It drops the message if the queue is full.
func (n notices) Notify(text string) {
	select {
	case n <- text:
	default:
	}
}

// A Session is one proxy, forward or exposed program. It implements [apicore.ProxySession].
type Session struct {
	hub      *Hub
	state    types.ProxyState
	env      []string
	networks func() []string // the networks that the session reaches now; nil: those in state
	active   func() int      // open connections
	notices  notices         // nil: none

	cancel context.CancelCauseFunc
	done   chan struct{}
	err    error // of run; valid once done is closed
}

// start calls run in a goroutine and registers the session, so that status shows it.
func (h *Hub) start(s *Session, run func(context.Context) error) *Session {
	ctx, cancel := context.WithCancelCause(context.Background())
	s.hub = h
	s.cancel = cancel
	s.done = make(chan struct{})
	go func() {
		defer close(s.done)
		s.err = cmp.Or(run(ctx), context.Cause(ctx))
	}()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.sessions[s] = true
	return s
}

// Notices implements [apicore.ProxySession].
func (s *Session) Notices() <-chan string { return s.notices }

// Done implements [apicore.ProxySession].
func (s *Session) Done() <-chan struct{} { return s.done }

// Err implements [apicore.ProxySession].
func (s *Session) Err() error {
	select {
	case <-s.done:
		return cmp.Or(s.err, net.ErrClosed)
	default:
		return nil
	}
}

// Close implements [apicore.ProxySession]. Further calls do nothing.
func (s *Session) Close() {
	s.cancel(net.ErrClosed)
	select {
	case <-s.done:
	case <-time.After(stopTimeout):
		s.hub.cfg.Log.Warn("a session has not stopped yet", "kind", s.state.Kind, "listen", s.state.Listen, "after", stopTimeout)
	}
	s.hub.mu.Lock()
	defer s.hub.mu.Unlock()
	delete(s.hub.sessions, s)
}

func (s *Session) describe() types.ProxyState {
	state := s.state
	if s.networks != nil {
		state.Networks = s.networks()
	}
	state.Connections = s.active()
	return state
}

func (s *Session) answer() types.ProxySession {
	return types.ProxySession{Listen: s.state.Listen, Networks: s.state.Networks, Env: s.env, PAC: s.state.PAC}
}
