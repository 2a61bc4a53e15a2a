package apiserver

import (
	"context"
	"net/http"

	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
)

// A KeyBackend describes and replaces the swarm's shared keys.
type KeyBackend interface {
	Keys() types.Keys
	ReplaceKeys(ctx context.Context) error
}

// KeyRoutes serves /ovnd/keys.
func KeyRoutes(b KeyBackend) []router.Route {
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
