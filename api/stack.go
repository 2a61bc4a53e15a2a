package api

import (
	"context"
	"net/http"

	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
)

// stackRoutes serves the check of a stack. check may be nil.
func stackRoutes(check stackChecker) []router.Route {
	if check == nil {
		return nil
	}
	return []router.Route{router.NewPostRoute("/ovnd/stack/check", func(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
		var request types.StackCheck
		if err := httputils.ReadJSON(r, &request); err != nil {
			return err
		}
		if err := check.CheckStack(ctx, request); err != nil {
			return err
		}
		w.WriteHeader(http.StatusNoContent)
		return nil
	})}
}

// A stackChecker returns why the swarm would refuse a stack.
type stackChecker interface {
	CheckStack(context.Context, types.StackCheck) error
}
