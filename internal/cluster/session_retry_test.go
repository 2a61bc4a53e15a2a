package cluster

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/internal/cluster/swarmkithooks"
	"github.com/ovnd/ovnd/internal/tcp/liveness"
)

// A scriptedStream passes its requests to a function, whose result is that of the first RecvMsg.
type scriptedStream struct {
	grpc.ClientStream
	requests []any
	answer   func(requests []any) error
}

func (s *scriptedStream) SendMsg(m any) error {
	s.requests = append(s.requests, m)
	return nil
}

func (*scriptedStream) CloseSend() error    { return nil }
func (s *scriptedStream) RecvMsg(any) error { return s.answer(s.requests) }

// scripted returns an interceptor whose streams end with answer.
func scripted(answer func(ctx context.Context, requests []any) error) grpc.StreamClientInterceptor {
	return func(ctx context.Context, _ *grpc.StreamDesc, _ *grpc.ClientConn, _ string, _ grpc.Streamer, _ ...grpc.CallOption) (grpc.ClientStream, error) {
		return &scriptedStream{answer: func(requests []any) error { return answer(ctx, requests) }}, nil
	}
}

// nowhere takes the addresses of a route.
type nowhere struct{ resolver.ClientConn }

func (nowhere) UpdateState(resolver.State) error { return nil }

func TestSessionLastsThroughOutage(t *testing.T) {
	const outage = 90 * time.Second
	addr, _ := hangingUp(t)
	actAsWorker(t, "")
	conn := dialAs(t, ca.ManagerRole, addr)
	routeOf(conn).state = nowhere{}
	for name, c := range map[string]struct {
		err    error // during the outage; nil: silence
		passes bool
	}{
		"silence":       {},
		"no connection": {err: status.Error(codes.Unavailable, "connection refused")},
		"no leader":     {err: status.Error(codes.Unknown, errNoLeader.Error())},
		"a new leader":  {err: status.Error(codes.Aborted, "dispatcher is stopped")},
		"a certificate": {err: status.Error(codes.Unavailable, "handshake failed: x509: certificate signed by unknown authority"), passes: true},
		"a removal":     {err: status.Error(codes.PermissionDenied, "node a was removed from swarm"), passes: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			actAsWorker(t, "")
			began, request := time.Now(), &swarmapi.SessionRequest{SessionID: "old"}
			intercept := retrySessions(scripted(func(ctx context.Context, requests []any) error {
				switch {
				case len(requests) != 1 || requests[0] != request:
					t.Errorf("%s: the manager gets %v", name, requests)
				case time.Since(began) >= outage:
				case c.err == nil:
					<-ctx.Done()
					return ctx.Err()
				default:
					return c.err
				}
				return nil
			}))
			stream, _ := intercept(t.Context(), nil, conn, "/docker.swarmkit.v1.Dispatcher/Session", nil)
			err := errors.Join(stream.SendMsg(request), stream.CloseSend(), stream.RecvMsg(nil))
			limit := outage + liveness.MaxPause
			if c.err == nil {
				limit += swarmkithooks.AgentTimeout
			}
			if took := time.Since(began); c.passes && !errors.Is(err, c.err) || !c.passes && (err != nil || took > limit) {
				t.Errorf("%s: %v after %v", name, err, took)
			}
			if err := active.Load().ManagerError(); !c.passes && err == nil {
				t.Errorf("%s: the node has not reported the outage", name)
			}
		})
	}
}

func TestHeartbeatsTimeOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		err := limitHeartbeats(func(ctx context.Context, _ string, _, _ any, _ *grpc.ClientConn, _ grpc.UnaryInvoker, _ ...grpc.CallOption) error {
			<-ctx.Done()
			return ctx.Err()
		})(t.Context(), "", &swarmapi.HeartbeatRequest{}, nil, nil, nil)
		if took := time.Since(began); err == nil || took != swarmkithooks.AgentTimeout {
			t.Errorf("%v after %v", err, took)
		}
	})
}
