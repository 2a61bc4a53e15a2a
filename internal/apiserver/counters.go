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

// counterRoutes serves the counters, and metrics, which may be nil.
func counterRoutes(b CounterBackend, metrics http.Handler, rm *forwarder) []router.Route {
	if b == nil {
		return nil
	}
	list := []router.Route{
		router.NewGetRoute(remote.CountersPath, func(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
			c := b.Counters()
			if isTrue(r.URL.Query().Get("all")) {
				c.Others = rm.OtherCounters(ctx)
			}
			return httputils.WriteJSON(w, http.StatusOK, c)
		}),
		apicore.PingRoute(b.Ping),
	}
	if metrics != nil {
		list = append(list, router.NewGetRoute("/metrics", func(_ context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
			metrics.ServeHTTP(w, r)
			return nil
		}))
	}
	return list
}
