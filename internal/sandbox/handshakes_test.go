package sandbox

import (
	"context"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A stop waits for a connection from its SYN until it has had time for a request, and not for
// connections that were open before.
func TestHandshakes(t *testing.T) {
	n := newFakeNode(t)
	a, b := n.spec(3), n.spec(4)
	serve, talk := helper(t, "serve", "10.10.0.3:7"), helper(t, "talk", "10.10.0.3:7")
	server := startCLI(t, testRun{Spec: a, Args: serve.Args, Env: serve.Env})
	server.expect("listening")
	client := startCLI(t, testRun{Spec: b, Args: talk.Args, Env: talk.Env})
	n.wait("both attached", func() bool { return len(n.attached) == 2 })
	h, now := n.session(a.ID).WatchHandshakes(), time.Now()
	if h.pending(now) {
		t.Error("a server without clients has to wait")
	}

	n.mu.Lock()
	toServer, toClient := dupQueue(t, n.attached[a.ID]), dupQueue(t, n.attached[b.ID])
	n.mu.Unlock()
	defer unix.Close(toServer)
	defer unix.Close(toClient)
	var forwarding sync.WaitGroup
	defer forwarding.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	forwarding.Go(func() { forward(ctx, toClient, toServer) })
	eventually.Within(patience).True(t, "the half-open connection counts", func() bool { return h.pending(now) })
	now = now.Add(time.Hour)
	if !h.pending(now) {
		t.Error("a half-open connection no longer counts")
	}

	forwarding.Go(func() { forward(ctx, toServer, toClient) })
	client.expect("0")
	if !h.pending(now) {
		t.Error("a new connection has no time for its request")
	}
	if h.pending(now.Add(firstRequestTime)) {
		t.Error("a connection that stays open counts for ever")
	}
	if n.session(a.ID).WatchHandshakes().pending(time.Now()) {
		t.Error("a connection that was open before counts")
	}
}
