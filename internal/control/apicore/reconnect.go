package apicore

import (
	"context"
	"net/http"

	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
)

// ReconnectBackend takes news about the way to the managers.
type ReconnectBackend interface {
	// Reconnect applies the request, and makes the node try its managers at once. It does not wait
	// for them.
	Reconnect(req types.ReconnectRequest) error
}

// ReconnectRoutes serves /ovnd/reconnect, unless b is nil.
func ReconnectRoutes(b ReconnectBackend) []router.Route {
	if b == nil {
		return nil
	}
	return []router.Route{router.NewPostRoute("/ovnd/reconnect", func(_ context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
		var req types.ReconnectRequest
		if err := httputils.ReadJSON(r, &req); err != nil {
			return err
		}
		if err := b.Reconnect(req); err != nil {
			return err
		}
		return httputils.WriteJSON(w, http.StatusOK, struct{}{})
	})}
}
