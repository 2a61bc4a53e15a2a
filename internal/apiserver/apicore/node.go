package apicore

import (
	"context"
	"math"
	"net/http"
	"os"
	"time"

	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
)

// StatusRoute serves /ovnd/status.
func StatusRoute(describe func(context.Context) (types.Status, error)) router.Route {
	return router.NewGetRoute("/ovnd/status", func(ctx context.Context, w http.ResponseWriter, _ *http.Request, _ map[string]string) error {
		status, err := describe(ctx)
		if err != nil {
			return err
		}
		return httputils.WriteJSON(w, http.StatusOK, status)
	})
}

// DownRoute serves /ovnd/down. It sends the response before it calls down. drainDelay returns how long the stop will
// wait for tasks, and may be nil.
func DownRoute(down func(), drainDelay func() time.Duration) router.Route {
	return router.NewPostRoute("/ovnd/down", func(_ context.Context, w http.ResponseWriter, _ *http.Request, _ map[string]string) error {
		defer down()
		resp := types.DownResponse{PID: os.Getpid()}
		if drainDelay != nil {
			resp.DrainDelay = int64(math.Ceil(drainDelay().Seconds()))
		}
		if err := httputils.WriteJSON(w, http.StatusAccepted, resp); err != nil {
			return nil // the client has disconnected
		}
		_ = http.NewResponseController(w).Flush() // it fails if the client has disconnected
		return nil
	})
}

// MetricsRoute serves /metrics.
func MetricsRoute(metrics http.Handler) router.Route {
	return router.NewGetRoute("/metrics", func(_ context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
		metrics.ServeHTTP(w, r)
		return nil
	})
}

// PingRoute serves /ovnd/ping.
func PingRoute(ping func(context.Context, types.PingRequest) (types.PingResponse, error)) router.Route {
	return router.NewPostRoute("/ovnd/ping", func(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
		var req types.PingRequest
		if err := httputils.ReadJSON(r, &req); err != nil {
			return err
		}
		if req.Name == "" {
			return Invalid("Name is empty: give a service, a task or an address")
		}
		answer, err := ping(ctx, req)
		if err != nil {
			return err
		}
		return httputils.WriteJSON(w, http.StatusOK, answer)
	})
}
