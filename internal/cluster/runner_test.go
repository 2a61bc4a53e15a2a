package cluster

import (
	"context"
	"log/slog"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// A lateNode is a SwarmKit manager that is ready. Its connection to itself is known to new
// listeners only: the old ones have not been told yet.
type lateNode struct {
	ready     chan struct{}
	conn      *grpc.ClientConn
	listeners int
}

func (n *lateNode) Ready() <-chan struct{} { return n.ready }
func (n *lateNode) NodeID() string         { return "id" }

func (n *lateNode) ListenControlSocket(context.Context) <-chan *grpc.ClientConn {
	conns := make(chan *grpc.ClientConn, 1)
	if n.listeners++; n.listeners == 1 {
		conns <- nil
	} else {
		conns <- n.conn
	}
	return conns
}

// A manager that reports its first join or a restart must not say that it is a worker.
func TestReadyManagerHasConnection(t *testing.T) {
	conn, err := grpc.NewClient("passthrough:unused", grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	node := &lateNode{ready: make(chan struct{}), conn: conn}
	close(node.ready)
	c := compose(&localNode{log: slog.New(slog.DiscardHandler), state: &stateDir{path: t.TempDir()}, changed: make(chan struct{})})
	r := newRunner(c, startConfig{})
	c.runner = r
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		r.watch(ctx, node)
	}()
	<-r.ready
	if !c.IsManager() {
		t.Error("a manager that is ready counts as a worker")
	}
	cancel()
	<-ended
}
