package apiserver

import (
	"context"
	"net/http"

	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"
)

// keysRoutes serves /ovnd/keys.
func keysRoutes(b OvndBackend) []router.Route {
	return []router.Route{
		router.NewGetRoute("/ovnd/keys", func(_ context.Context, w http.ResponseWriter, _ *http.Request, _ map[string]string) error {
			return httputils.WriteJSON(w, http.StatusOK, b.Keys())
		}),
		router.NewPostRoute("/ovnd/keys/replace", func(ctx context.Context, w http.ResponseWriter, _ *http.Request, _ map[string]string) error {
			if err := b.ReplaceKeys(ctx); err != nil {
				return err
			}
			w.WriteHeader(http.StatusNoContent)
			return nil
		}),
	}
}
