package e2e

import (
	"context"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// saveSleeper writes an archive of an image that sleeps and has size more bytes.
func saveSleeper(t *testing.T, ref string, size int) (path string) {
	t.Helper()
	l := newLayer(t)
	l.programs("sleep")
	l.text("data", strings.Repeat("x", size), 0o200) // only root of a namespace may read it
	path = filepath.Join(t.TempDir(), "image.tar")
	l.save(path, runtime.GOARCH, map[string]v1.Config{ref: {Entrypoint: []string{"sleep", "1000"}, Env: []string{"PATH=/usr/bin:/bin"}, StopSignal: "SIGKILL"}})
	return path
}

// pausingRegistry serves the image of an archive. It sends the first 2.5 MB of a layer, and
// the rest after pause has returned.
func pausingRegistry(t *testing.T, host *lab.Host, archive string, pause func()) (ref string, server *httptest.Server) {
	t.Helper()
	const first = 2_500_000
	inner := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	err := host.Do(func() error {
		server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method != http.MethodGet || !strings.Contains(r.URL.Path, "/blobs/") {
				inner.ServeHTTP(w, r)
				return
			}
			blob := httptest.NewRecorder()
			inner.ServeHTTP(blob, r)
			if _, err := io.CopyN(w, blob.Body, first); err == nil {
				pause()
				_, _ = io.Copy(w, blob.Body) // the node checks it
			}
		}))
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(server.Close)
	ref = server.Listener.Addr().String() + "/team/pulled:1"
	tag, tagErr := name.NewTag(ref)
	img, err := tarball.ImageFromPath(archive, nil)
	if err = errors.Join(err, tagErr); err == nil {
		err = remote.Write(tag, img, remote.WithTransport(&http.Transport{DialContext: func(ctx context.Context, network, addr string) (c net.Conn, err error) {
			err = host.Do(func() error {
				c, err = new(net.Dialer).DialContext(ctx, network, addr)
				return err
			})
			return c, err
		}}))
	}
	if err != nil {
		t.Fatal(err)
	}
	return ref, server
}

// awaitTask waits until the state and the error of a service's only task contain text.
func (n *node) awaitTask(service, text string) {
	n.t.Helper()
	eventually.NoError(n.t, service+" shows "+text, func() error {
		if out := n.must("service", "ps", "--format", "{{.CurrentState}} {{.Error}}", service); !strings.Contains(out, text) {
			return errors.New(out)
		}
		return nil
	})
}

// TestWaitingForImage: `service ps` says how far a task's download is.
func TestWaitingForImage(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).up()
	seen := make(chan struct{})
	goOn := sync.OnceFunc(func() { close(seen) })
	defer goOn()
	ref, _ := pausingRegistry(t, hosts[0], saveSleeper(t, "pulled", 3e6), func() { <-seen })
	n.must("service", "create", "-d", "--name", "web", ref)
	n.awaitTask("web", "downloading: 2 of ")
	goOn()
	n.awaitTask("web", "Running")
	if out := n.must("service", "ps", "--format", "{{.Error}}", "web"); out != "" {
		t.Errorf("the running task shows %q", out)
	}
}

// TestImagesAcrossReleases upgrades a manager of the previous release. Its old and new images work, also for a worker
// of that release and without the registry.
func TestImagesAcrossReleases(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	const size = 1 << 20
	earlier := newestRelease(t)
	hosts, addrs := oneMachine(t)
	m, w := newNode(t, hosts[0], "n1", addrs[0]), newNode(t, hosts[1], "n2", addrs[1])
	run := func(service, image string, on *node) {
		t.Helper()
		m.must("service", "create", "-d", "--name", service, "--constraint", "node.hostname=="+on.name, image)
		m.awaitTask(service, "Running")
	}
	m.byOwner(earlier, "up", "--hostname", m.name, "--advertise-addr", m.addr)
	t.Cleanup(m.killByPID)
	files, archive := newLayer(t), saveSleeper(t, "team/new:1", size+1)
	files.programs("sleep")
	files.text("data", strings.Repeat("x", size), 0o200)
	files.finish()
	m.must("image", "import", "--change", `CMD ["/usr/bin/sleep", "1000"]`, files.file.Name(), "team/old:1")
	run("before", "team/old:1", m)

	m.byOwner(ovndPath, "upgrade")
	run("after", "team/old:1", m)
	m.must("image", "prune", "--force")
	m.must("image", "load", "-i", archive)
	pulled, server := pausingRegistry(t, hosts[0], saveSleeper(t, "pulled", 1), func() {})
	m.must("image", "pull", pulled)
	server.Close()

	w.byOwner(earlier, "up", "--hostname", w.name, "--advertise-addr", w.addr, "--join", m.token("worker"), hostPort(m.addr, 2377))
	t.Cleanup(w.killByPID)
	for service, image := range map[string]string{"old": "team/old:1", "new": "team/new:1", "pulled": pulled} {
		run(service, image, w)
	}
}
