package daemon

import (
	"context"
	"io"
	"net/http"
	"slices"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/metrics"
)

// NoManagement is a guest's answer to the calls that only members of the swarm serve.
const NoManagement = `a guest cannot manage the swarm: use "ovnd -H ssh://user@manager ...", or run the command on a manager`

// nodeOnly returns the answer to the calls that a guest serves only in a node's process.
func (d *daemon) nodeOnly() string {
	needs := "a guest or a node on Linux"
	if d.cfg.Small {
		needs = "a guest or a node of the full program"
	}
	return "this needs " + needs + `: here, use "ovnd run", "ovnd proxy" or "ovnd forward" to reach the networks`
}

// server returns the server of the daemon's socket.
func (d *daemon) server() apicore.Server {
	streams, endStreams := context.WithCancel(context.Background())
	mux := apicore.NewMux(d.cfg.Log, d.cfg.Version, d.routes(streams))
	return apicore.Server{Handler: http.MaxBytesHandler(mux, apicore.MaxBody), EndStreams: endStreams, Grace: apicore.Grace, Log: d.cfg.Log}
}

// routes returns all routes of the daemon's socket, in the order in which they are tried.
func (d *daemon) routes(streams context.Context) []router.Route {
	return slices.Concat(
		[]router.Route{
			router.NewGetRoute("/_ping", ping),
			router.NewHeadRoute("/_ping", ping),
			router.NewPostRoute("/swarm/leave", d.leave),
			apicore.MetricsRoute(metrics.NewHandler(d.counters, metrics.Build{Version: d.cfg.Version, Commit: d.cfg.Commit})),
			apicore.StatusRoute(func(context.Context) (types.Status, error) { return d.status(), nil }),
			apicore.DownRoute(func() { d.stop(errStopped) }, nil),
			apicore.PingRoute(d.backend.Ping),
			apicore.CheckRoute(d.backend.Check),
		},
		apicore.ProxyRoutes(streams, d.backend, apicore.Upgrade),
		apicore.ServiceRoutes(streams, d.backend),
		apicore.ReconnectRoutes(d.backend),
		refusals("/{path:ovnd/(?:attach|release|capture|counters|networks/.*)}", d.nodeOnly()),
		refusals("/{path:.*}", NoManagement),
	)
}

// ping lets Docker's clients go on to the call whose answer explains.
func ping(_ context.Context, w http.ResponseWriter, _ *http.Request, _ map[string]string) error {
	_, _ = io.WriteString(w, "OK") // it fails if the client has disconnected
	return nil
}

// leave ends the guest's access, forgets its identity, and stops the daemon.
func (d *daemon) leave(context.Context, http.ResponseWriter, *http.Request, map[string]string) error {
	defer d.stop(errStopped)
	d.backend.Close()
	d.left.Store(true)
	return d.backend.Client().Leave()
}

// refusals answer all methods at a path with one sentence.
func refusals(path, sentence string) (list []router.Route) {
	for _, method := range []string{http.MethodGet, http.MethodHead, http.MethodPost, http.MethodPut, http.MethodDelete} {
		list = append(list, router.NewRoute(method, path, func(context.Context, http.ResponseWriter, *http.Request, map[string]string) error {
			return cerrdefs.ErrNotImplemented.WithMessage(sentence)
		}))
	}
	return list
}
