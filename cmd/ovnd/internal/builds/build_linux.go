package builds

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"slices"
	"strings"

	buildkit "github.com/moby/buildkit/client"
	"github.com/moby/buildkit/solver/errdefs"
	"github.com/moby/buildkit/util/grpcerrors"
	"github.com/moby/buildkit/util/progress/progressui"
	"github.com/moby/moby/client"
	"github.com/opencontainers/go-digest"
	"github.com/sirupsen/logrus"
	"github.com/tonistiigi/fsutil"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/build"
	"github.com/ovnd/ovnd/internal/text/printable"
)

// Build builds on the node of api, and shows the progress on c.Err.
func Build(ctx context.Context, api client.APIClient, c *cli.CLI, o Options) (Metadata, error) {
	req := &request{Frontend: build.DockerfileFrontend, FrontendAttrs: o.frontendOptions(), LocalMounts: make(map[string]fsutil.FS)}
	defer req.close()
	secrets, err := o.secrets()
	if err != nil {
		return nil, err
	}
	caller := loadConfig(c.Err)
	caller.addProxies(req.FrontendAttrs, api.DaemonHost())
	req.Session = append(req.Session, secrets, caller, build.FingerprintProvider(req.LocalMounts))
	if slices.Contains(o.Allow, build.HostEntitlement) {
		req.AllowedEntitlements = []string{build.HostEntitlement}
	}
	out, err := o.outputs(c.Out)
	if err != nil {
		return nil, err
	}
	req.Exports = out.exports
	if len(o.CacheTo) > 0 {
		c.Warn([]string{"--cache-to " + noCacheExport})
		makeCacheDirs(o.CacheTo)
	}
	if err := req.addContexts(&o, c.In); err != nil {
		return nil, err
	}
	var held bytes.Buffer // the progress of a quiet build
	display, err := newDisplay(c, &o, &held)
	if err != nil {
		return nil, err
	}
	node, err := connect(ctx, api)
	if err != nil {
		return nil, err
	}
	defer node.Close() //nolint:errcheck // the build has ended
	status, shown := make(chan *buildkit.SolveStatus), make(chan struct{})
	go func() {
		defer close(shown)
		warnings, _ := display.UpdateFrom(context.WithoutCancel(ctx), withName(o.Name, withPlainLogs(status))) // it fails only with its context
		printWarnings(c, &o, warnings)
	}()
	res, err := node.Solve(ctx, nil, req.SolveOpt, status)
	<-shown
	if err != nil {
		_, _ = held.WriteTo(c.Err) // the error follows in any case
		return nil, explain(ctx, c.Err, err)
	}
	built, progress := make(Metadata), c.Err
	maps.Copy(built, res.ExporterResponse)
	if o.Quiet || o.Name != "" || o.Progress == string(progressui.RawJSONMode) {
		progress = io.Discard
	}
	return built, out.deliver(ctx, api, caller, built, progress)
}

const noCacheExport = "has no effect: cache export is not supported"

// makeCacheDirs creates the directories of --cache-to, empty, because CI jobs rename them after the build.
func makeCacheDirs(caches []string) {
	for _, text := range caches {
		if f, _ := fields("cache-to", text); f["type"] == "local" {
			_ = os.MkdirAll(f["dest"], 0o755) // the build does not need it
		}
	}
}

func connect(ctx context.Context, api client.APIClient) (*buildkit.Client, error) {
	if _, err := api.Ping(ctx, client.PingOptions{}); err != nil { // its error says why no node answers
		return nil, err
	}
	probe, err := api.DialHijack(ctx, "/grpc", "h2c", nil)
	if err != nil {
		return nil, fmt.Errorf("this node cannot build images: %w", err)
	}
	probe.Close()
	logrus.SetOutput(io.Discard) // BuildKit's client logs what it also returns
	return buildkit.New(ctx, "",
		buildkit.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return api.DialHijack(ctx, "/grpc", "h2c", nil) }),
		buildkit.WithSessionDialer(func(ctx context.Context, protocol string, meta map[string][]string) (net.Conn, error) {
			return api.DialHijack(ctx, "/session", protocol, meta)
		}),
	)
}

func newDisplay(c *cli.CLI, o *Options, held io.Writer) (progressui.Display, error) {
	mode, to := progressui.DisplayMode(cmp.Or(o.Progress, os.Getenv("BUILDKIT_PROGRESS"), "auto")), c.Err
	if o.Quiet || mode == progressui.QuietMode || mode == "none" {
		mode, to = progressui.PlainMode, held
	} else if terminal := cli.TerminalFile(cli.Underlying(c.Err)); terminal != nil && mode != progressui.PlainMode {
		to = terminal
	}
	display, err := progressui.NewDisplay(to, mode)
	if err != nil {
		return display, fmt.Errorf("--progress %s: %w", mode, err)
	}
	return display, nil
}

// withPlainLogs returns the progress without the escape sequences and carriage returns of the steps' output.
func withPlainLogs(in chan *buildkit.SolveStatus) chan *buildkit.SolveStatus {
	out := make(chan *buildkit.SolveStatus)
	go func() {
		defer close(out)
		streams := make(map[string]printable.Stream)
		for s := range in {
			for _, log := range s.Logs {
				key := fmt.Sprint(log.Vertex, log.Stream)
				stream := streams[key]
				log.Data = stream.Next(log.Data)
				streams[key] = stream
			}
			out <- s
		}
	}()
	return out
}

// withName returns the progress with a name in each step's title and identity.
func withName(name string, in chan *buildkit.SolveStatus) chan *buildkit.SolveStatus {
	if name == "" {
		return in
	}
	own := func(step *digest.Digest) { *step = digest.FromString(name + step.String()) }
	out := make(chan *buildkit.SolveStatus)
	go func() {
		defer close(out)
		for s := range in {
			for _, v := range s.Vertexes {
				own(&v.Digest)
				if title, hasStage := strings.CutPrefix(v.Name, "["); hasStage {
					v.Name = "[" + name + " " + title
				} else {
					v.Name = "[" + name + "] " + title
				}
			}
			for _, status := range s.Statuses {
				own(&status.Vertex)
			}
			for _, log := range s.Logs {
				own(&log.Vertex)
			}
			for _, warning := range s.Warnings {
				own(&warning.Vertex)
			}
			out <- s
		}
	}()
	return out
}

func printWarnings(c *cli.CLI, o *Options, warnings []buildkit.VertexWarning) {
	for _, w := range warnings {
		if !o.Quiet {
			c.Warn([]string{string(w.Short)})
		}
	}
}

// explain prints the lines of the Dockerfile that an error concerns, and returns the error without gRPC's words.
func explain(ctx context.Context, w io.Writer, err error) error {
	if ctx.Err() != nil {
		return errors.New("the build was interrupted")
	}
	for _, source := range errdefs.Sources(err) {
		_ = source.Print(w) // the error follows in any case
	}
	text := strings.TrimPrefix(err.Error(), "failed to solve: ")
	text = strings.TrimPrefix(text, grpcerrors.Code(err).String()+": ")
	return cli.Exit(cli.ExitFailed, "failed to build: "+text)
}
