package channel

import (
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/crypto/swarmtest"
)

// A node is the listener of worker "w". It knows the managers "m", until demoted is set, and "w2".
type node struct {
	*Listener
	t       *testing.T
	ca      *swarmtest.CA
	addr    string
	demoted atomic.Bool
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func tlsOf(cred crypto.Credentials) *tls.Config {
	return cred.TLS(func(nodeID string) bool { return nodeID == "removed" })
}

func startNode(t *testing.T, refusal error) *node {
	ln := must(net.Listen("tcp", "127.0.0.1:0"))
	n := &node{t: t, ca: must(swarmtest.New("swarm")), addr: ln.Addr().String()}
	n.Listener = NewListener(Config{Refusal: refusal, Log: slog.New(slog.DiscardHandler), IsManager: func(id string) bool {
		return id == "m" && !n.demoted.Load() || id == "w2" || id == "removed"
	}})
	cred := must(n.ca.Worker("w"))
	go func() { _ = n.Serve(ln, func() (*tls.Config, error) { return tlsOf(cred), nil }) }()
	t.Cleanup(func() { _ = ln.Close() })
	return n
}

func (n *node) open(from crypto.Credentials, to string) (*Conn, error) {
	return Open(n.t.Context(), must(net.Dial("tcp", n.addr)), tlsOf(from), to)
}

func (n *node) connect() (manager, worker *Conn) {
	return must(n.open(must(n.ca.Manager("m")), "w")), must(n.Accept()).(*Conn)
}

func TestRefusals(t *testing.T) {
	n := startNode(t, nil)
	for name, tc := range map[string]struct {
		from     crypto.Credentials
		to, want string
	}{
		"a worker's certificate": {must(n.ca.Worker("w2")), "w", errNoManager.Error()},
		"a demoted manager":      {must(n.ca.Manager("demoted")), "w", errNoManager.Error()},
		"a removed manager":      {must(n.ca.Manager("removed")), "w", "closed the connection"},
		"another swarm":          {must(must(swarmtest.New("other")).Manager("m")), "w", "certificate"},
		"another node answers":   {must(n.ca.Manager("m")), "x", "another node, w, answers at its address"},
	} {
		if _, err := n.open(tc.from, tc.to); err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s: %v, want %q", name, err, tc.want)
		}
	}
	n = startNode(t, errors.New("switched \x1boff"))
	if _, err := n.open(must(n.ca.Manager("m")), "w"); err == nil || err.Error() != "switched ?off" {
		t.Errorf("a node that refuses all: %v", err)
	}
}

func TestDemotionEndsConnections(t *testing.T) {
	n := startNode(t, nil)
	manager, worker := n.connect()
	if worker.Peer() != "m" {
		t.Errorf("the peer is %q", worker.Peer())
	}
	n.demoted.Store(true)
	_, _ = io.Copy(io.Discard, manager)
	if !manager.Gone() {
		t.Error("the connection goes on")
	}
}

func TestHalfCloseIsNoDisconnect(t *testing.T) {
	n := startNode(t, nil)
	manager, worker := n.connect()
	if err := manager.CloseWrite(); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadAll(worker); err != nil || worker.Gone() {
		t.Fatalf("after a half-close: %v, gone: %v", err, worker.Gone())
	}
	must(io.WriteString(worker, "x"))
	must(manager.Read(make([]byte, 1)))
	_ = manager.Close()
	for !worker.Gone() {
		time.Sleep(time.Millisecond)
	}

	manager, worker = n.connect()
	_ = manager.Close()
	if _, _ = io.ReadAll(worker); !worker.Gone() {
		t.Error("a disconnect looks like a half-close")
	}
}

// A countedConn counts its writes.
type countedConn struct {
	net.Conn
	writes atomic.Int64
}

func (c *countedConn) Write(b []byte) (int, error) { c.writes.Add(1); return c.Conn.Write(b) }

func TestRecordsShareAWrite(t *testing.T) {
	n := startNode(t, nil)
	tcp := &countedConn{Conn: must(net.Dial("tcp", n.addr))}
	manager, worker := must(Open(t.Context(), tcp, tlsOf(must(n.ca.Manager("m"))), "w")), must(n.Accept())
	data, before := strings.Repeat("0123456789", 10_000), tcp.writes.Load()
	got := make(chan []byte)
	go func() { got <- must(io.ReadAll(worker)) }()
	must(io.WriteString(manager, data))
	if writes := tcp.writes.Load() - before; writes != 1 {
		t.Errorf("%d bytes took %d writes", len(data), writes)
	}
	if err := manager.CloseWrite(); err != nil || string(<-got) != data {
		t.Errorf("other data has arrived: %v", err)
	}
}
