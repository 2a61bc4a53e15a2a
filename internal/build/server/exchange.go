package server

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	control "github.com/moby/buildkit/api/services/control"
	gatewaypb "github.com/moby/buildkit/frontend/gateway/pb"

	"github.com/ovnd/ovnd/internal/build"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// statusBacklog is the number of messages that wait for a client. Beyond it a slow client delays its build.
const statusBacklog = 1024

// An exchange joins the calls or requests of one build, which arrive in any order.
type exchange struct {
	begun   chan struct{} // closed when job or refusal is set
	ended   chan struct{} // closed after the last status
	job     *build.Job
	refusal error // why the build has no job
	solving atomic.Bool
	users   int // Server.mu guards it

	status   chan *control.StatusResponse
	watching atomic.Bool // a call of Status reads status

	references sync.Map // of the bridge, a *build.Reference by its ID
	returned   chan *gatewaypb.ReturnRequest

	// For POST /build?version=2.
	uploads   chan upload
	cancelled chan struct{}
}

// exchangeOf returns the exchange of a build, and keeps it until release is called.
func (s *Server) exchangeOf(ref string) (x *exchange, release func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if x = s.exchanges[ref]; x == nil {
		x = &exchange{
			begun: make(chan struct{}), ended: make(chan struct{}),
			status: make(chan *control.StatusResponse, statusBacklog), returned: make(chan *gatewaypb.ReturnRequest, 1),
			uploads: make(chan upload), cancelled: make(chan struct{}, 1),
		}
		s.exchanges[ref] = x
	}
	x.users++
	return x, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		x.users--
		if x.users == 0 {
			delete(s.exchanges, ref)
		}
	}
}

// awaitExchange returns the exchange of a build once its call of Solve has arrived.
func (s *Server) awaitExchange(ctx context.Context, ref string) (*exchange, error) {
	x, release := s.exchangeOf(ref)
	defer release()
	select {
	case <-x.begun:
		return x, nil
	case <-time.After(clientTimeout):
		return nil, cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf("no such build: %s", ref))
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// report passes progress on. Without a watcher it keeps only the first messages.
func (x *exchange) report(ctx context.Context, status *control.StatusResponse) {
	if !x.watching.Load() && len(x.status) == statusBacklog {
		return
	}
	select {
	case x.status <- status:
	case <-ctx.Done():
	}
}

// end ends the calls that wait for the build.
func (x *exchange) end() {
	if !wakeup.Closed(x.begun) {
		close(x.begun)
	}
	close(x.ended)
}
