package apiserver

import (
	"context"
	"net/http"

	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
)

// A LeaderBackend gives up the leadership of the swarm.
type LeaderBackend interface {
	// HandOver returns the host name of the new leader, or "" if there was nothing to hand over.
	HandOver(ctx context.Context) (leader string, err error)
}

// HandOverRoutes serves /ovnd/handover.
func HandOverRoutes(backend LeaderBackend) []router.Route {
	return []router.Route{router.NewPostRoute("/ovnd/handover", func(ctx context.Context, w http.ResponseWriter, _ *http.Request, _ map[string]string) error {
		leader, err := backend.HandOver(ctx)
		if err != nil {
			return err
		}
		return httputils.WriteJSON(w, http.StatusOK, types.HandOverResponse{Leader: leader})
	})}
}
