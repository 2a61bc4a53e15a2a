package cluster

import (
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

// dialAs returns a connection to a server of some name, after a call that has failed.
func dialAs(t *testing.T, server, addr string) *grpc.ClientConn {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithNoProxy(), grpc.WithTransportCredentials(credentials.NewTLS(&tls.Config{ServerName: server})))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	if _, err := swarmapi.NewHealthClient(conn).Check(t.Context(), &swarmapi.HealthCheckRequest{}); err == nil {
		t.Fatal("the call has succeeded")
	}
	return conn
}

// hangingUp returns the address of a server that closes each connection, and a channel with a value for each.
func hangingUp(t *testing.T) (addr string, accepted <-chan struct{}) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	conns := make(chan struct{}, 1000)
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			conns <- struct{}{}
			c.Close()
		}
	}()
	return l.Addr().String(), conns
}

// actAsWorker makes a worker with an entry the process's Cluster.
func actAsWorker(t *testing.T, entry string) {
	c := compose(&localNode{state: &stateDir{path: t.TempDir()}, log: slog.New(slog.DiscardHandler), changed: make(chan struct{})})
	c.runner = newRunner(c, startConfig{JoinedBy: entry})
	installHooks()
	former := active.Swap(c)
	t.Cleanup(func() { active.Store(former) })
}

// Connections to managers also try the entry, with our pauses. Other users of gRPC in the process get neither.
func TestResolverLeavesOthersAlone(t *testing.T) {
	for server, isOurs := range map[string]bool{ca.ManagerRole: true, ca.CARole: true, "api.test": false} {
		t.Run(server, func(t *testing.T) {
			entry, atEntry := hangingUp(t)
			target, _ := hangingUp(t)
			actAsWorker(t, entry)
			conn := dialAs(t, server, target)
			if tried := len(atEntry) > 0; tried != isOurs {
				t.Errorf("the entry was tried: %v", tried)
			}
			strategy := reflect.ValueOf(conn).Elem().FieldByName("dopts").FieldByName("bs").Elem().Type()
			if strategy == reflect.TypeFor[redials]() != isOurs {
				t.Errorf("the pauses are those of %v", strategy)
			}
		})
	}
}

// A manager is reached via a proxy. The error has the proxy's reason.
func TestManagerViaProxy(t *testing.T) {
	asked := make(chan string, 100)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked <- r.Host
		w.WriteHeader(http.StatusForbidden)
	}))
	defer proxy.Close()
	t.Setenv("HTTPS_PROXY", proxy.URL)
	t.Cleanup(func() { proxyFailure.Store(nil) })
	const manager = "192.0.2.1:2377"
	if _, err := dialSwarmPort(t.Context(), proxiedAddrs([]string{manager})[0]); err == nil {
		t.Fatal("the proxy has refused, and there is a connection")
	}
	if to := <-asked; to != manager {
		t.Errorf("the proxy was asked for %s", to)
	}
	if err := ProxyError(); err == nil || !strings.Contains(err.Error(), "403 Forbidden") {
		t.Errorf("%v, want the proxy's answer", err)
	}
}
