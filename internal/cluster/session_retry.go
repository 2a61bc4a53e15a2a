package cluster

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/cluster/swarmkithooks"
	"github.com/ovnd/ovnd/internal/tcp/liveness"
)

/* The agent's session and outages

After each session that fails to open, SwarmKit's agent doubles its pause, up to 8 s. Nothing can shorten that pause,
so a node would return that long after its network. Therefore the agent does not learn of an outage. Its own time limit
is off, and its one request for a session is repeated here until a manager answers. */

var errSessionTimeout = errors.New("session initiation timed out") // SwarmKit's words

// limitHeartbeats gives each heartbeat its time limit.
func limitHeartbeats(next grpc.UnaryClientInterceptor) grpc.UnaryClientInterceptor {
	return func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		if _, ok := req.(*swarmapi.HeartbeatRequest); ok {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, swarmkithooks.AgentTimeout)
			defer cancel()
		}
		return next(ctx, method, req, reply, cc, invoke, opts...)
	}
}

// retrySessions makes an agent's request for a session last through an outage.
func retrySessions(next grpc.StreamClientInterceptor) grpc.StreamClientInterceptor {
	return func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, streamer grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		if _, isForwarded := grpc.Method(ctx); isForwarded || method != "/docker.swarmkit.v1.Dispatcher/Session" {
			return next(ctx, desc, cc, method, streamer, opts...)
		}
		open := func(ctx context.Context) (grpc.ClientStream, error) {
			return next(ctx, desc, cc, method, streamer, opts...)
		}
		return &sessionStream{ctx: ctx, open: open, conn: cc}, nil
	}
}

// A sessionStream is opened when the agent asks for its first message.
type sessionStream struct {
	deferredStream
	conn *grpc.ClientConn
}

// RecvMsg implements [grpc.ClientStream].
func (s *sessionStream) RecvMsg(m any) error {
	if s.ClientStream != nil {
		return s.ClientStream.RecvMsg(m)
	}
	c := active.Load()
	if c == nil || routeOf(s.conn) == nil && s.conn.Target() != c.cfg.ControlSocket {
		return s.attempt(m) // another agent in this process
	}
	search := newManagerSearch(c.localNode, s.conn)
	for pauses, log := liveness.Pauses(), c.log.Warn; ; log = c.log.Debug {
		search.next()
		err := s.attempt(m)
		if err == nil || s.ctx.Err() != nil || !isOutage(err) || s.fitsOtherRole(c) {
			return err
		}
		log("no session with the managers: trying again", "error", err)
		if search.tellsCause() {
			c.sessionFailed(err)
		}
		if !backoff.Sleep(s.ctx, liveness.Jitter(pauses.Next())) {
			return err
		}
	}
}

// attempt sends the request, and receives the first message.
func (s *sessionStream) attempt(m any) error {
	ctx, cancel := context.WithCancel(s.ctx)
	timer := time.AfterFunc(swarmkithooks.AgentTimeout, cancel)
	stream, err := s.call(ctx, slices.Values(s.requests), m)
	if !timer.Stop() {
		err = errSessionTimeout
	}
	if err != nil {
		cancel()
		return err
	}
	s.ClientStream = stream
	return nil
}

// fitsOtherRole reports whether the agent would now choose another kind of connection: a manager's uses its own socket.
func (s *sessionStream) fitsOtherRole(c *Cluster) bool {
	if s.conn.Target() == c.cfg.ControlSocket {
		return s.conn.GetState() != connectivity.Ready
	}
	return c.IsManager()
}

// isOutage reports whether a session has failed for want of a connection or of a leader. The agent has to get other
// errors, above all those of certificates, of which gRPC passes on only the text.
func isOutage(err error) bool {
	if text := err.Error(); strings.Contains(text, "x509: ") || strings.Contains(text, "tls: ") {
		return false
	}
	return errors.Is(err, errSessionTimeout) || mayLackLeader(err) || status.Code(err) == codes.Aborted // a new leader starts
}

// A managerSearch chooses the managers for the attempts of a worker's session.
type managerSearch struct {
	node  *localNode
	route *managerRoute // nil on a manager
	first string        // the manager that is tried first
	turn  int
	stays *backoff.Backoff // how long to stay with a manager that answers, but gives no session
	until time.Time        // the end of this stay; zero before the first attempt

	answered time.Time // when an attempt has last failed on a working connection
}

func newManagerSearch(l *localNode, conn *grpc.ClientConn) *managerSearch {
	return &managerSearch{node: l, route: routeOf(conn), first: conn.Target(), stays: backoff.New(liveness.MinPause/2, swarmkithooks.AgentTimeout)}
}

// next prepares an attempt. Without a connection it tries all managers, so that a dead one costs no dial's timeout.
// But a manager that is cut off from its leader may always be the quickest, so each of the others gets a turn alone.
func (s *managerSearch) next() {
	if s.route == nil {
		return
	}
	managers := s.node.Remotes()
	switch {
	case s.until.IsZero():
		s.until = time.Now()
		fallthrough
	case s.route.conn.GetState() != connectivity.Ready:
		rand.Shuffle(len(managers), func(i, j int) { managers[i], managers[j] = managers[j], managers[i] })
		_ = s.route.offer(s.turn, s.route.addrsOf(slices.Insert(managers, 0, s.first)...)) // the attempt reports a failure
	case time.Now().After(s.until):
		addrs := s.route.addrsOf(s.first)
		if len(managers) > 1 {
			s.first = managers[(slices.Index(managers, s.first)+1)%len(managers)]
			addrs = []string{s.first} // the entry may be the manager that has failed
		}
		s.turn, s.until = s.turn+1, time.Now().Add(s.stays.Next())
		_ = s.route.offer(s.turn, addrs)
	}
}

// tellsCause reports whether the attempt that has just failed says why there is no session. A dead manager's turn does
// not, as long as another manager answers that it has no leader.
func (s *managerSearch) tellsCause() bool {
	if s.route == nil || s.route.conn.GetState() == connectivity.Ready {
		s.answered = time.Now()
		return true
	}
	return time.Since(s.answered) > 2*swarmkithooks.AgentTimeout // one for that turn, and one to connect again
}
