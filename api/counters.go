package api

import (
	"context"
	"net/http"
	"net/url"
	"time"

	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/control/apicore"
)

// CounterBackend counts packets and connections.
type CounterBackend interface {
	// Counters reads all counters. Clients call it every second.
	Counters() types.Counters
	// Ping measures the round trip to a name. The error for an unknown name is of class
	// not found.
	Ping(ctx context.Context, req types.PingRequest) (types.PingResponse, error)
}

const countersPath = "/ovnd/counters"

// counterRoutes serves the counters, and metrics, which may be nil.
func counterRoutes(b CounterBackend, metrics http.Handler, rm *forwarder) []router.Route {
	if b == nil {
		return nil
	}
	list := []router.Route{
		router.NewGetRoute(countersPath, func(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
			c := b.Counters()
			if isTrue(r.URL.Query().Get("all")) {
				c.Others = rm.otherCounters(ctx)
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

// countersTimeout limits the wait for the counters of all other nodes.
const countersTimeout = 2 * time.Second

// otherCounters asks the other nodes for their counters.
func (rm *forwarder) otherCounters(ctx context.Context) (list []types.NodeCounters) {
	nodes, _ := rm.otherNodes() // a worker has only its own
	for _, a := range askNodes[types.Counters](ctx, rm, nodes, url.URL{Path: countersPath}, countersTimeout, maxCounters) {
		c := types.NodeCounters{NodeID: a.id, Hostname: a.hostname, Counters: a.value}
		if a.err != nil {
			c.Error = a.err.Error()
		} else {
			c.Counters.Others = nil
		}
		list = append(list, c)
	}
	return list
}
