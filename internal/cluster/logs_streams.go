package cluster

import (
	"context"
	"slices"
	"sync"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

// In each session an agent listens for subscriptions on one stream, and opens another for the lines of each.
const (
	listenMethod  = "/docker.swarmkit.v1.LogBroker/ListenSubscriptions"
	publishMethod = "/docker.swarmkit.v1.LogBroker/PublishLogs"
)

/* A node listens for subscriptions on one stream at a time

The leader's log broker registers a node when its stream begins, and deletes the registration when any stream of that
node ends. After an outage the old stream often outlasts the start of the new one, and the node would stay unavailable
until its next session. So a new stream ends the old one, and waits for that. */

var errListenerReplaced = status.Error(codes.Aborted, "the node has replaced this stream of log subscriptions with a newer one")

// interceptLogListeners lets a manager handle only the newest stream on which a node listens for subscriptions.
func interceptLogListeners(next grpc.StreamServerInterceptor) grpc.StreamServerInterceptor {
	return func(server any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		if c := active.Load(); c != nil && info.FullMethod == listenMethod {
			if nodeID := c.authorizedNode(stream.Context()); nodeID != "" {
				return c.logListeners.serve(nodeID, stream, func(s grpc.ServerStream) error { return next(server, s, info, handler) })
			}
		}
		return next(server, stream, info, handler)
	}
}

// authorizedNode returns the ID of the member that has made a request, or "". SwarmKit checks that after the interceptors.
func (l *localNode) authorizedNode(ctx context.Context) (nodeID string) {
	if p, ok := peer.FromContext(ctx); ok && p.Addr.Network() == "unix" {
		return l.NodeID()
	}
	// A manager serves nodes a moment before its store can be read here.
	for r, changed := l.current(); r.snapshot().conn == nil; r, changed = l.current() {
		select {
		case <-changed:
		case <-ctx.Done():
			return ""
		}
	}
	l.view(func(tx store.ReadTx) {
		if clusters, _ := store.FindClusters(tx, store.All); len(clusters) == 1 { // it fails only for other selectors
			nodeID = memberOf(ctx, clusters[0])
		}
	})
	return nodeID
}

// memberOf returns the node in a request's certificate, or that for which a manager forwards the request, or "".
func memberOf(ctx context.Context, swarm *swarmapi.Cluster) string {
	nodeID, _ := ca.AuthorizeForwardedRoleAndOrg(ctx, []string{ca.WorkerRole, ca.ManagerRole}, []string{ca.ManagerRole},
		swarm.ID, swarm.BlacklistedCertificates) // SwarmKit reports the error
	return nodeID
}

// logListeners has the newest stream of each node that listens for subscriptions.
type logListeners struct{ byNodeID sync.Map }

// serve calls handle for a node's stream, after the handler of its previous stream has returned.
func (l *logListeners) serve(nodeID string, stream grpc.ServerStream, handle func(grpc.ServerStream) error) error {
	s := &listenerStream{ServerStream: stream, done: make(chan struct{})}
	s.ctx, s.cancel = context.WithCancelCause(stream.Context())
	defer s.cancel(nil)
	defer close(s.done)
	defer l.byNodeID.CompareAndDelete(nodeID, s)
	if previous, ok := l.byNodeID.Swap(nodeID, s); ok {
		previous.(*listenerStream).cancel(errListenerReplaced)
		<-previous.(*listenerStream).done
	}
	err := handle(s)
	if s.ctx.Err() != nil {
		return context.Cause(s.ctx)
	}
	return err
}

// A listenerStream is a stream that a manager can end at once.
type listenerStream struct {
	grpc.ServerStream
	ctx    context.Context
	cancel context.CancelCauseFunc
	done   chan struct{} // closed when its handler has returned
}

// Context implements [grpc.ServerStream].
func (s *listenerStream) Context() context.Context { return s.ctx }

// SendMsg implements [grpc.ServerStream].
func (s *listenerStream) SendMsg(m any) error { return s.unlessEnded(s.ServerStream.SendMsg, m) }

// RecvMsg implements [grpc.ServerStream].
func (s *listenerStream) RecvMsg(m any) error { return s.unlessEnded(s.ServerStream.RecvMsg, m) }

// unlessEnded makes a call that blocks if the connection is dead. gRPC unblocks it when the handler has returned.
func (s *listenerStream) unlessEnded(call func(any) error, m any) error {
	result := make(chan error, 1)
	go func() { result <- call(m) }()
	select {
	case err := <-result:
		return err
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
}

/* The agent's subscriptions end with their session

The agent keeps a subscription that follows until the leader closes it, which a leader cannot do during an outage or
after its own death. The subscription's stream has ended with the session, so it would only hold goroutines and files. */

// interceptLogStreams adapts the streams of this node's agent.
func interceptLogStreams(next grpc.StreamClientInterceptor) grpc.StreamClientInterceptor {
	return func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, streamer grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		stream, err := next(ctx, desc, cc, method, streamer, opts...)
		_, isForwarded := grpc.Method(ctx)
		switch c := active.Load(); {
		case err != nil || c == nil || isForwarded:
		case method == listenMethod:
			stream = newSubscriptionStream(stream, &c.logFollowers)
		case method == publishMethod:
			stream = &publishStream{ClientStream: stream}
		}
		return stream, err
	}
}

// A subscriptionStream brings the subscriptions of one session to the agent. First it closes those of earlier sessions.
type subscriptionStream struct {
	grpc.ClientStream
	open    *sync.Map // has the IDs of the subscriptions that follow, and that the agent may have
	earlier []string  // those IDs when the session began
	closed  int       // how many of them the agent has got
}

func newSubscriptionStream(stream grpc.ClientStream, open *sync.Map) *subscriptionStream {
	s := &subscriptionStream{ClientStream: stream, open: open}
	for id := range open.Range {
		s.earlier = append(s.earlier, id.(string))
	}
	return s
}

// RecvMsg implements [grpc.ClientStream]. The agent calls it again when it has taken a message.
func (s *subscriptionStream) RecvMsg(m any) error {
	msg := m.(*swarmapi.SubscriptionMessage)
	if s.closed > 0 && s.closed <= len(s.earlier) {
		s.open.Delete(s.earlier[s.closed-1])
	}
	if s.closed++; s.closed <= len(s.earlier) {
		*msg = swarmapi.SubscriptionMessage{ID: s.earlier[s.closed-1], Close: true}
		return nil
	}
	for {
		if err := s.ClientStream.RecvMsg(msg); err != nil {
			return err
		}
		if msg.Close {
			s.open.Delete(msg.ID)
		} else if msg.Options != nil && msg.Options.Follow {
			s.open.Store(msg.ID, true)
		}
		if !slices.Contains(s.earlier, msg.ID) { // or the agent would send its lines again
			return nil
		}
	}
}
