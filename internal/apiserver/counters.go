package apiserver

import (
	"context"
	"net/http"

	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/apiserver/remote"
)

// CounterBackend counts packets and connections.
type CounterBackend interface {
	// Counters reads all counters. Clients call it every second.
	Counters() types.Counters
	// Ping measures the round trip to a name. The error for an unknown name is of class
	// not found.
	Ping(ctx context.Context, req types.PingRequest) (types.PingResponse, error)
}

// CounterRoutes serves /ovnd/counters, /ovnd/ping and /metrics.
func CounterRoutes(b CounterBackend, metrics http.Handler, others *remote.Client) []router.Route {
	return []router.Route{
		router.NewGetRoute(remote.CountersPath, func(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
			c := b.Counters()
			if isTrue(r.URL.Query().Get("all")) {
				c.Others = others.OtherCounters(ctx)
			}
			return httputils.WriteJSON(w, http.StatusOK, c)
		}),
		apicore.PingRoute(b.Ping),
		apicore.MetricsRoute(metrics),
	}
}

// ownCounters answers a manager with the counters of this node alone.
func ownCounters(b CounterBackend) httputils.APIFunc {
	return func(_ context.Context, w http.ResponseWriter, _ *http.Request, _ map[string]string) error {
		return httputils.WriteJSON(w, http.StatusOK, b.Counters())
	}
}
