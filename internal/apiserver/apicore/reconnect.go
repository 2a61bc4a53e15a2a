package apicore

import (
	"context"
	"net/http"

	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/host/envproxy"
)

// ReconnectBackend changes the address or the HTTP proxy by which the node reaches its managers.
type ReconnectBackend interface {
	// Reconnect applies the request, and makes the node try its managers at once. It does not wait
	// for them. The route has applied Upstream.
	Reconnect(req types.ReconnectRequest) error
}

// ReconnectRoutes serves /ovnd/reconnect and /ovnd/upstream.
func ReconnectRoutes(b ReconnectBackend) []router.Route {
	return []router.Route{router.NewPostRoute("/ovnd/reconnect", func(_ context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
		var req types.ReconnectRequest
		if err := httputils.ReadJSON(r, &req); err != nil {
			return err
		}
		if err := reconnect(b, req); err != nil {
			return err
		}
		return httputils.WriteJSON(w, http.StatusOK, struct{}{})
	}), router.NewGetRoute("/ovnd/upstream", func(_ context.Context, w http.ResponseWriter, _ *http.Request, _ map[string]string) error {
		history := envproxy.History()
		list := make([]types.UpstreamProxy, len(history))
		for i, s := range history {
			list[i] = types.UpstreamProxy{HTTP: s.HTTPProxy, HTTPS: s.HTTPSProxy, NoProxy: s.NoProxy}
		}
		return httputils.WriteJSON(w, http.StatusOK, list)
	})}
}

// reconnect applies a request. One that only takes proxies away leaves the links to managers alone.
func reconnect(b ReconnectBackend, req types.ReconnectRequest) error {
	if to := req.Upstream; to != nil {
		if err := envproxy.Set(to.HTTPS, to.HTTP, to.NoProxy); err != nil || req == (types.ReconnectRequest{Upstream: to}) {
			return err
		}
	}
	return b.Reconnect(req)
}
