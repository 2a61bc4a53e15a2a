package cluster

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/moby/moby/v2/daemon/server/backend"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"github.com/moby/swarmkit/v2/manager/logbroker"
	"github.com/moby/swarmkit/v2/manager/state/store"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/ovnd/ovnd/internal/testutil/claimtest"
)

func TestLogLimitsAreDocumented(t *testing.T) {
	claimtest.Documented(t, "log-silence", logSilenceTimeout)
}

func lineAt(source string, ms int) *backend.LogMessage {
	return &backend.LogMessage{Source: source, Timestamp: time.Unix(1700000000, 0).Add(time.Duration(ms) * time.Millisecond)}
}

// The logs have equal times, long pauses, and stdout and stderr slightly out of order. Subscriptions break anywhere.
func TestLogCursorSendsEachLineOnce(t *testing.T) {
	for seed := range uint64(300) {
		random := rand.New(rand.NewPCG(seed, 0))
		var log, got []*backend.LogMessage
		for now := 0; len(log) < 40; now += []int{0, 0, 1, 400, 3000}[random.IntN(5)] {
			log = append(log, []*backend.LogMessage{lineAt("stdout", now), lineAt("stderr", now-2)}[random.IntN(2)])
		}
		var cursor logCursor
		for attempts := 30; attempts >= 0; attempts-- {
			since, written := cursor.resume(), len(log)
			if attempts > 0 {
				written = random.IntN(len(log) - attempts)
			}
			for _, m := range log[:written] {
				if m.Timestamp.Before(since) {
					continue
				}
				if isNew, afterGap := cursor.advance(m); afterGap {
					t.Fatalf("seed %d: a gap in a complete log", seed)
				} else if isNew {
					got = append(got, m)
				}
			}
		}
		if !slices.Equal(got, log) {
			t.Fatalf("seed %d: the client gets %d lines of %d, or other ones", seed, len(got), len(log))
		}
	}
}

func TestLogCursorFindsGapsAndReplays(t *testing.T) {
	var cursor logCursor
	cursor.resume()
	first, second, afterRotation := lineAt("stdout", 0), lineAt("stdout", 10), lineAt("stdout", 9000)
	cursor.advance(first)
	if !cursor.goesBack(first) || cursor.goesBack(second) {
		t.Error("only the first line may begin a replay")
	}
	cursor.advance(second)
	cursor.resume()
	if isNew, afterGap := cursor.advance(afterRotation); !isNew || !afterGap {
		t.Errorf("after a rotation: new: %v, gap: %v", isNew, afterGap)
	}
	afterClockStep := lineAt("stdout", 5000)
	if !cursor.goesBack(afterClockStep) {
		t.Error("an earlier time may be a replay")
	}
	if isNew, afterGap := cursor.advance(afterClockStep); !isNew || afterGap {
		t.Errorf("after the clock was set back: new: %v, gap: %v", isNew, afterGap)
	}
}

// A stalledListener is the stream of a node whose connection is dead: each message blocks.
type stalledListener struct {
	grpc.ServerStream
	ctx     context.Context
	sending chan struct{} // receives for each message
}

func (s stalledListener) Context() context.Context { return s.ctx }

func (s stalledListener) SendMsg(any) error {
	s.sending <- struct{}{}
	<-s.ctx.Done()
	return s.ctx.Err()
}

// brokerStream gives a stream the method by which SwarmKit's broker sends.
type brokerStream[T any] struct{ grpc.ServerStream }

func (s brokerStream[T]) Send(m T) error { return s.SendMsg(m) }

// The test has SwarmKit's own broker, and ends the node's old stream after the new one has begun.
func TestNewLogListenerOutlastsOldOne(t *testing.T) {
	s := store.NewMemoryStore(nil)
	defer s.Close()
	broker := logbroker.New(s)
	if err := errors.Join(broker.Start(t.Context()), s.Update(func(tx store.Tx) error {
		return store.CreateTask(tx, &swarmapi.Task{ID: "task", NodeID: "node"})
	})); err != nil {
		t.Fatal(err)
	}
	defer broker.Stop()
	var listeners logListeners
	listen := func() (stream stalledListener, end func() error) {
		ctx, cancel := context.WithCancel(context.WithValue(t.Context(), ca.LocalRequestKey, ca.RemoteNodeInfo{NodeID: "node"}))
		stream, result := stalledListener{ctx: ctx, sending: make(chan struct{}, 1)}, make(chan error)
		go func() {
			result <- listeners.serve("node", stream, func(s grpc.ServerStream) error {
				return broker.ListenSubscriptions(nil, brokerStream[*swarmapi.SubscriptionMessage]{s})
			})
		}()
		return stream, func() error { cancel(); return <-result }
	}
	subscribe := func(ctx context.Context, follow bool) error {
		return broker.SubscribeLogs(&swarmapi.SubscribeLogsRequest{
			Selector: &swarmapi.LogSelector{TaskIDs: []string{"task"}}, Options: &swarmapi.LogSubscriptionOptions{Follow: follow},
		}, brokerStream[*swarmapi.SubscribeLogsMessage]{stalledListener{ctx: ctx}})
	}
	go subscribe(t.Context(), true)

	old, endOld := listen()
	<-old.sending
	current, endCurrent := listen()
	<-current.sending
	if err := endOld(); !errors.Is(err, errListenerReplaced) {
		t.Errorf("the old stream ends with %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if err := subscribe(ctx, false); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a request does not wait for the node: %v", err)
	}
	_ = endCurrent()
	if _, kept := listeners.byNodeID.Load("node"); kept {
		t.Error("the table keeps a stream that has ended")
	}
}

func TestLogListenerIdentity(t *testing.T) {
	swarm := &swarmapi.Cluster{ID: "swarm", BlacklistedCertificates: map[string]*swarmapi.BlacklistedCertificate{"removed": {}}}
	forwarded := metadata.Pairs(forwardedKey, "true", "forwarded_cert_cn", "other", "forwarded_cert_org", "swarm", "forwarded_cert_ou", ca.WorkerRole)
	for _, c := range []struct {
		id, role string
		md       metadata.MD
		want     string
	}{
		{"worker", ca.WorkerRole, nil, "worker"},
		{"manager", ca.ManagerRole, forwarded, "other"},
		{"worker", ca.WorkerRole, forwarded, ""},
		{"removed", ca.ManagerRole, forwarded, ""},
	} {
		cert := &x509.Certificate{Subject: pkix.Name{CommonName: c.id, Organization: []string{"swarm"}, OrganizationalUnit: []string{c.role}}}
		chain := []*x509.Certificate{cert}
		caller := &peer.Peer{AuthInfo: credentials.TLSInfo{State: tls.ConnectionState{PeerCertificates: chain, VerifiedChains: [][]*x509.Certificate{chain}}}}
		if got := memberOf(metadata.NewIncomingContext(peer.NewContext(t.Context(), caller), c.md), swarm); got != c.want {
			t.Errorf("%+v: the request counts as that of %q", c, got)
		}
	}
}

// TestLogsAfterNewSession has the reasons for which a follower subscribes again.
func TestLogsAfterNewSession(t *testing.T) {
	state := func(task swarmapi.TaskState, node swarmapi.NodeStatus_State, version uint64) taskState {
		return newTaskState(&swarmapi.Task{Status: swarmapi.TaskStatus{State: task}},
			&swarmapi.Node{Status: swarmapi.NodeStatus{State: node}, Meta: swarmapi.Meta{Version: swarmapi.Version{Index: version}}})
	}
	was := state(swarmapi.TaskStateReady, swarmapi.NodeStatus_READY, 1)
	for is, want := range map[taskState]bool{
		state(swarmapi.TaskStateStarting, swarmapi.NodeStatus_READY, 1): false,
		state(swarmapi.TaskStateRunning, swarmapi.NodeStatus_READY, 1):  true,
		state(swarmapi.TaskStateReady, swarmapi.NodeStatus_DOWN, 2):     false,
		state(swarmapi.TaskStateReady, swarmapi.NodeStatus_READY, 2):    true,
	} {
		if is.needsSubscription(was) != want {
			t.Errorf("%+v: want %v", is, want)
		}
	}
}

// A leaderStream brings some subscriptions, and ends.
type leaderStream struct {
	grpc.ClientStream
	messages []swarmapi.SubscriptionMessage
}

func (s *leaderStream) RecvMsg(m any) error {
	if len(s.messages) == 0 {
		return io.EOF
	}
	*m.(*swarmapi.SubscriptionMessage), s.messages = s.messages[0], s.messages[1:]
	return nil
}

func TestSubscriptionsEndWithSession(t *testing.T) {
	var open sync.Map
	session := func(want string, messages ...swarmapi.SubscriptionMessage) {
		t.Helper()
		var got []string
		stream := newSubscriptionStream(&leaderStream{messages: messages}, &open)
		for m := new(swarmapi.SubscriptionMessage); stream.RecvMsg(m) == nil; {
			got = append(got, map[bool]string{false: "+", true: "-"}[m.Close]+m.ID)
		}
		if fmt.Sprint(got) != want {
			t.Errorf("the agent gets %v, want %s", got, want)
		}
	}
	following := func(id string) swarmapi.SubscriptionMessage {
		return swarmapi.SubscriptionMessage{ID: id, Options: &swarmapi.LogSubscriptionOptions{Follow: true}}
	}
	session("[+a +once +b -b]", following("a"), swarmapi.SubscriptionMessage{ID: "once"}, following("b"), swarmapi.SubscriptionMessage{ID: "b", Close: true})
	session("[-a]", following("a"))
	session("[-a +c]", following("c"))
	session("[-c]")
	session("[]")
}
