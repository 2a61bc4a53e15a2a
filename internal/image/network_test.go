package image

import (
	"context"
	"crypto/tls"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// testRef is the name of a testImage on a testNetwork.
const testRef = "registry.test/app:1"

// A testImage is the image app:1 of a registry. It has one layer.
type testImage struct {
	*testRegistry
	v1.Image
	archive []byte
}

func newTestImage(t *testing.T) testImage {
	archive := tarOf(t, file{name: "a", text: noise(100_000)})
	img := testImage{newRegistry(t), build(t, runtime.GOARCH, static.NewLayer(archive, types.OCIUncompressedLayer)), archive}
	img.push(t, "app:1", img.Image)
	return img
}

// stage returns the step of a pull that a request belongs to.
func (i testImage) stage(r *http.Request) string {
	switch path := r.URL.Path; {
	case path == "/v2/":
		return "ping"
	case path == "/token":
		return "token"
	case strings.Contains(path, "/manifests/"):
		return "manifest"
	case strings.HasSuffix(path, digestOf(i.archive).Hex):
		return "layer"
	}
	return "config"
}

// A testNetwork is in memory, and leads all hosts to one server. Its store has the transport of a node.
type testNetwork struct {
	*Store
	dialError atomic.Pointer[func(addr string) error] // the function may return nil

	mu       sync.Mutex
	conns    []*silentConn
	statuses []string
}

// onNetwork runs a subtest with a fake clock.
func onNetwork(t *testing.T, name string, http2 bool, serve http.HandlerFunc, test func(*testing.T, *testNetwork)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			server := httptest.NewTestServer(t, serve)
			server.EnableHTTP2, server.Config.ErrorLog = http2, log.New(io.Discard, "", 0)
			memory, n := server.Client().Transport.(*http.Transport), &testNetwork{}
			own := newTransport()
			own.Proxy, own.TLSClientConfig = nil, memory.TLSClientConfig.Clone()
			own.DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
				if f := n.dialError.Load(); f != nil && (*f)(addr) != nil {
					return nil, &net.OpError{Op: "dial", Net: network, Err: (*f)(addr)}
				}
				if strings.HasSuffix(addr, ":80") {
					return n.add(must(memory.DialContext(ctx, network, addr))), nil
				}
				return n.add(must(memory.DialTLSContext(ctx, network, addr)).(*tls.Conn).NetConn()), nil
			}
			n.Store = must(Open(t.TempDir(), Registries{Transport: own}))
			defer n.closeConns()
			test(t, n)
		})
	})
}

func (n *testNetwork) add(c net.Conn) net.Conn {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.conns = append(n.conns, &silentConn{Conn: c})
	return n.conns[len(n.conns)-1]
}

func (n *testNetwork) eachConn(f func(*silentConn)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.conns {
		f(c)
	}
}

func (n *testNetwork) closeConns() { n.eachConn(func(c *silentConn) { c.Close() }) }

// failDials makes connections to the addresses with a prefix fail, or succeed again if err is nil.
func (n *testNetwork) failDials(prefix string, err error) {
	n.dialError.Store(new(func(addr string) error {
		if strings.HasPrefix(addr, prefix) {
			return err
		}
		return nil
	}))
}

func (n *testNetwork) record(status string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.statuses = append(n.statuses, status)
}

// hasShown reports whether a step or a summary has contained a text.
func (n *testNetwork) hasShown(text string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.ContainsFunc(n.statuses, func(s string) bool { return strings.Contains(s, text) })
}

// pull pulls an image with a login, and records the progress.
func (n *testNetwork) pull(ctx context.Context, ref string) error {
	_, err := n.Pull(ctx, ref, PullOptions{Auth: basicAuth("me", "secret"), Progress: func(p Progress) { n.record(p.Status) }, Summary: n.record})
	return err
}

// A silentConn loses all data once a router has forgotten it.
type silentConn struct {
	net.Conn
	forgotten atomic.Bool
}

func (c *silentConn) Read(b []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(b); err != nil || !c.forgotten.Load() {
			return n, err
		}
	}
}

func (c *silentConn) Write(b []byte) (int, error) {
	if c.forgotten.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// withTokens demands the token of a token server at the path /token.
func withTokens(next http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/token":
			_, _ = w.Write([]byte(`{"token":"t"}`))
		case r.Header.Get("Authorization") != "Bearer t":
			challenge(w, `Bearer realm="https://tokens.test/token"`)
		default:
			next.ServeHTTP(w, r)
		}
	}
}

func challenge(w http.ResponseWriter, values ...string) {
	w.Header()["Www-Authenticate"] = values
	w.WriteHeader(http.StatusUnauthorized)
}
