package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// privateRegistry serves an image from an archive in the network of host, to a user
// with a password. No node has the image's last layer; sent counts how often the
// registry sends it.
func privateRegistry(t *testing.T, host *lab.Host, archive string) (ref string, sent *atomic.Int32) {
	t.Helper()
	img, err := tarball.ImageFromPath(archive, nil)
	if err != nil {
		t.Fatal(err)
	}
	fresh, err := random.Layer(1000, types.DockerLayer)
	if err != nil {
		t.Fatal(err)
	}
	if img, err = mutate.AppendLayers(img, fresh); err != nil {
		t.Fatal(err)
	}
	layer, err := fresh.Digest()
	if err != nil {
		t.Fatal(err)
	}
	sent = new(atomic.Int32)
	inner := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { //nolint:gosec // created by the test
		if user, password, _ := r.BasicAuth(); user != "me" || password != "secret" {
			w.Header().Set("WWW-Authenticate", `Basic realm="test"`)
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		if r.Method == http.MethodGet && strings.HasSuffix(r.URL.Path, layer.String()) {
			sent.Add(1)
		}
		inner.ServeHTTP(w, r)
	})}
	var ln net.Listener
	err = host.Do(func() error {
		ln, err = net.Listen("tcp4", "127.0.0.9:5001")
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	go func() { _ = srv.Serve(ln) }()
	t.Cleanup(func() { _ = srv.Close() })
	ref = ln.Addr().String() + "/team/app:2"
	tag, err := name.NewTag(ref, name.Insecure)
	if err != nil {
		t.Fatal(err)
	}
	inHost := &http.Transport{DialContext: func(ctx context.Context, network, addr string) (c net.Conn, err error) {
		err = host.Do(func() error {
			c, err = new(net.Dialer).DialContext(ctx, network, addr)
			return err
		})
		return c, err
	}}
	if err := remote.Write(tag, img, remote.WithTransport(inHost), remote.WithAuth(&authn.Basic{Username: "me", Password: "secret"})); err != nil {
		t.Fatal(err)
	}
	return ref, sent
}

// testPrivateRegistry: a worker pulls an image with the credentials of the manager's user,
// and the manager gets it from the worker.
func testPrivateRegistry(t *testing.T, n, worker *node, archive string) {
	needsOrdinaryUser(t, "root may open port 80")
	ref, sent := privateRegistry(t, n.host, archive)
	if r := n.run("service", "create", "-d", "--name", "denied", ref); r.code != 1 || !strings.Contains(r.stderr, "No such image") || !strings.Contains(r.stderr, "docker login") {
		t.Errorf("without credentials: %+v", r)
	}
	config := filepath.Join(filepath.Dir(n.stateDir), ".docker/config.json")
	if err := os.Mkdir(filepath.Dir(config), 0o755); err != nil {
		t.Fatal(err)
	}
	// bWU6c2VjcmV0 is the base64 of me:secret.
	if err := os.WriteFile(config, []byte(`{"auths":{"127.0.0.9:5001":{"auth":"bWU6c2VjcmV0"}}}`), 0o644); err != nil {
		t.Fatal(err)
	}
	r := n.run("service", "create", "-d", "--with-registry-auth", "--name", "first", "--constraint", "node.hostname=="+worker.name, "-p", "80:80", ref)
	if r.code != 0 || !strings.Contains(r.stderr, "Port 80/tcp answers at port 8080") {
		t.Fatalf("with credentials: %+v", r)
	}
	n.waitOneTask("first")
	n.must("service", "create", "-d", "--with-registry-auth", "--name", "second", "--constraint", "node.hostname=="+n.name, ref)
	n.waitOneTask("second")
	if got := sent.Load(); got != 1 {
		t.Errorf("the registry has sent the layer %d times for two nodes", got)
	}
	checkFallbackPort(t, n, worker)
}

// checkFallbackPort: port 80 of the service "first" is open as 8080 until the machine allows its
// users port 80.
func checkFallbackPort(t *testing.T, n, worker *node) {
	if out := n.must("service", "ls", "--format", "{{.Ports}}", "--filter", "name=first"); out != "*:8080->80/tcp" {
		t.Errorf("service ls shows the ports %q", out)
	}
	outside := startHostAgent(n)
	answers := func(port int) {
		t.Helper()
		for _, at := range []*node{n, worker} {
			eventually.NoError(n.t, fmt.Sprintf("port %d of %s answers", port, at.name), func() error {
				return outside.ask(nil, "dial", fmt.Sprintf("%s:%d", at.addr, port))
			})
		}
	}
	answers(8080)
	n.host.Sysctl("net.ipv4.ip_unprivileged_port_start", "80")
	answers(80)
}

// testImageOfWorker: only the worker has the name of an image. The error tells how to use it.
func testImageOfWorker(t *testing.T, n, worker *node, archive string) {
	worker.must("image", "load", "-i", archive)
	r := n.run("service", "create", "-d", "--name", "pinned", "team/app:1")
	_, pinned, ok := strings.Cut(strings.TrimSpace(r.stderr), "To use it: ")
	if r.code == 0 || !ok {
		t.Fatalf("a name that only a worker knows: %+v", r)
	}
	n.must("service", "create", "-d", "--name", "pinned", "--constraint", "node.hostname=="+n.name, pinned)
	n.waitOneTask("pinned")
}

// waitOneTask waits until the only task of a service runs.
func (n *node) waitOneTask(service string) {
	n.t.Helper()
	eventually.NoError(n.t, service+" runs", func() error {
		if out := n.must("service", "ls", "--format", "{{.Replicas}}", "--filter", "name="+service); out != "1/1" {
			return errors.New(out + n.must("service", "ps", "--no-trunc", service))
		}
		return nil
	})
}
