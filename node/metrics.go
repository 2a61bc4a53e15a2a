package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/host/localsock"
	"github.com/ovnd/ovnd/internal/metrics"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
	"github.com/ovnd/ovnd/internal/tcp/serving"
)

// metricsTimeout limits how long a client may take to send its request.
const metricsTimeout = 10 * time.Second

// metricsOf returns the handler that serves the counters, and the verdict of the status, in Prometheus's format.
func (n *Node) metricsOf(counters func() types.Counters, status func(context.Context) (types.Status, error)) http.Handler {
	version, commit, _ := buildinfo.Read()
	return metrics.NewHandler(func() types.Counters {
		c := counters()
		if s, err := status(context.Background()); err == nil {
			n.cfg.Sidecar.AddCounters(&c, &s)
		}
		return c
	}, metrics.Build{Version: version, Commit: commit})
}

// openMetrics opens the port of `up --metrics`, if there is one. The returned function
// serves it until ctx ends.
func (n *Node) openMetrics(handler http.Handler) (serve func(ctx context.Context), err error) {
	if !n.cfg.MetricsAddr.IsValid() {
		return func(context.Context) {}, nil
	}
	addr := n.cfg.MetricsAddr.String()
	ln, err := net.Listen(localsock.Family("tcp", addr), addr)
	if err != nil {
		return nil, fmt.Errorf("--metrics: %w: choose another address or port", err)
	}
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", serving.CheckHost(handler))
	srv := &http.Server{Handler: mux, ReadTimeout: metricsTimeout, WriteTimeout: metricsTimeout}
	return func(ctx context.Context) {
		defer context.AfterFunc(ctx, func() { _ = srv.Close() })() // a request that is cut off loses nothing
		if err := srv.Serve(serving.Admitting(ln, budget.Metrics)); !errors.Is(err, http.ErrServerClosed) {
			n.log.Error("the metrics are no longer served", "address", addr, "error", err)
		}
	}, nil
}
