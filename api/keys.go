package api

import (
	"context"
	"net/http"

	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
)

// A keysBackend replaces the swarm's shared keys.
type keysBackend interface {
	Keys() types.Keys
	ReplaceKeys(ctx context.Context) error
}

// keysRoutes serves /ovnd/keys, if the backend is a keysBackend.
func keysRoutes(backend OvndBackend) []router.Route {
	b, ok := backend.(keysBackend)
	if !ok {
		return nil
	}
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
