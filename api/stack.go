package api

import (
	"context"
	"net/http"

	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
)

// stackRoutes serves the check of a stack, and the reservation of its addresses. check may be nil.
func stackRoutes(check stackChecker) (list []router.Route) {
	if check != nil {
		list = append(list, stackRoute("/ovnd/stack/check", check.CheckStack))
	}
	if r, ok := check.(addressReserver); ok {
		list = append(list, stackRoute("/ovnd/stack/reserve", r.ReserveAddresses))
	}
	return list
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

// An addressReserver is a stackChecker that keeps addresses free for a stack's services.
type addressReserver interface {
	ReserveAddresses(context.Context, types.Reservation) error
}

// A stackChecker returns why the swarm would refuse a stack.
type stackChecker interface {
	CheckStack(context.Context, types.StackCheck) error
}
