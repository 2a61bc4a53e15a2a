package e2e

import (
	"archive/tar"
	"bytes"
	"context"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	buildkit "github.com/moby/buildkit/client"
	gateway "github.com/moby/buildkit/frontend/gateway/client"
	"github.com/moby/moby/api/types/build"
	"github.com/moby/moby/client"
	"github.com/tonistiigi/fsutil"
)

// buildClient returns a client of the node's API, and a context that ends a hanging build.
func buildClient(t *testing.T, n *node) (context.Context, *client.Client) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return ctx, n.engineAPI()
}

// buildkitClient returns the client that buildx has.
func buildkitClient(t *testing.T, n *node) (context.Context, *buildkit.Client) {
	t.Helper()
	ctx, api := buildClient(t, n)
	node, err := buildkit.New(ctx, "",
		buildkit.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return api.DialHijack(ctx, "/grpc", "h2c", nil) }),
		buildkit.WithSessionDialer(func(ctx context.Context, protocol string, meta map[string][]string) (net.Conn, error) {
			return api.DialHijack(ctx, "/session", protocol, meta)
		}),
	)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { node.Close() })
	return ctx, node
}

// testBuildByGateway builds as buildx and Compose do: the client calls the frontend through BuildKit's gateway.
func testBuildByGateway(t *testing.T, n *node) {
	ctx, node := buildkitClient(t, n)
	files, err := fsutil.NewFS(newContext(t, "FROM BASE\nARG FROM\nCOPY $FROM /srv/", map[string]string{"plain": "1"}))
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ from, push, wantErr string }{
		{"plain", "false", ""},
		{"missing", "false", `Dockerfile:3: "/missing": not found`},
		{"plain", "true", "does not push"},
	} {
		_, err := node.Build(ctx, buildkit.SolveOpt{
			LocalMounts: map[string]fsutil.FS{"context": files, "dockerfile": files},
			Exports:     []buildkit.ExportEntry{{Type: "moby", Attrs: map[string]string{"name": "by-gateway", "push": c.push}}},
		}, "buildx", func(ctx context.Context, g gateway.Client) (*gateway.Result, error) {
			return g.Solve(ctx, gateway.SolveRequest{Frontend: "dockerfile.v0", FrontendOpt: map[string]string{"build-arg:FROM": c.from}})
		}, nil)
		if ctx.Err() != nil || (err == nil) != (c.wantErr == "") || err != nil && !strings.Contains(err.Error(), c.wantErr) {
			t.Fatalf("%+v: %v, %v", c, err, ctx.Err())
		}
	}
	n.wantListing("by-gateway", "srv/plain 644 0:0 1")
}

// testBuildOfOldCLI builds as the CLI of Docker 20.10 does with DOCKER_BUILDKIT=1, -q and a context on standard input.
func testBuildOfOldCLI(t *testing.T, n *node) {
	ctx, api := buildClient(t, n)
	start := func(id, dockerfile string) io.Reader {
		var archive bytes.Buffer
		w := tar.NewWriter(&archive)
		w.WriteHeader(&tar.Header{Name: "Dockerfile", Size: int64(len(dockerfile)), Mode: 0o644})
		io.WriteString(w, dockerfile)
		w.Close()
		go func() {
			if res, err := api.ImageBuild(ctx, &archive, client.ImageBuildOptions{Version: build.BuilderBuildKit, BuildID: "upload-request:" + id}); err == nil {
				res.Body.Close()
			}
		}()
		res, err := api.ImageBuild(ctx, nil, client.ImageBuildOptions{Version: build.BuilderBuildKit, BuildID: id, RemoteContext: "upload-request", SuppressOutput: true})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { res.Body.Close() })
		return res.Body
	}
	if out, err := io.ReadAll(start("quick", "FROM "+buildImage)); !bytes.Contains(out, []byte(`{"stream":"sha256:`)) {
		t.Errorf("the response lacks the image's ID: %s, %v", out, err)
	}
	slow := start("slow", "FROM "+buildImage+"\nRUN sleep 1000")
	if _, err := api.BuildCancel(ctx, "slow", client.BuildCancelOptions{}); err != nil {
		t.Fatal(err)
	}
	if out, err := io.ReadAll(slow); !bytes.Contains(out, []byte("canceled")) {
		t.Errorf("a cancelled build: %s, %v", out, err)
	}
}

// testBuildsLogNoErrors checks that the clients of the earlier subtests have left without a complaint in the node's log.
func testBuildsLogNoErrors(t *testing.T, n *node) {
	for _, text := range []string{"healthcheck failed", "error reading preface"} {
		if n.logged(text) == nil {
			t.Errorf("the log has %q", text)
		}
	}
}
