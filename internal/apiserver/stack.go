package apiserver

import (
	"context"
	"net/http"

	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
)

// StackRoutes serves the check of a stack, and the reservation of its addresses.
func StackRoutes(check StackBackend) []router.Route {
	return []router.Route{stackRoute("/ovnd/stack/check", check.CheckStack), stackRoute("/ovnd/stack/reserve", check.ReserveAddresses)}
}

func stackRoute[T any](path string, serve func(context.Context, T) error) router.Route {
	return router.NewPostRoute(path, func(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
		var request T
		if err := httputils.ReadJSON(r, &request); err != nil {
			return err
		}
		if err := serve(ctx, request); err != nil {
			return err
		}
		w.WriteHeader(http.StatusNoContent)
		return nil
	})
}

// A StackBackend prepares the deployment of a stack.
type StackBackend interface {
	// CheckStack returns why the swarm would refuse a stack.
	CheckStack(context.Context, types.StackCheck) error
	// ReserveAddresses keeps addresses free for a stack's services.
	ReserveAddresses(context.Context, types.Reservation) error
}
