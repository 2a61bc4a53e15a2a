package api

import (
	"context"
	"net/http"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
)

// An ipv6Backend turns IPv6 on and off for a node's tasks.
type ipv6Backend interface {
	SetIPv6(ctx context.Context, on bool) types.IPv6Response
}

// ipv6Routes serves /ovnd/ipv6, if the backend is an ipv6Backend.
func ipv6Routes(backend OvndBackend) []router.Route {
	b, ok := backend.(ipv6Backend)
	if !ok {
		return nil
	}
	return []router.Route{router.NewPostRoute("/ovnd/ipv6", func(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
		var req types.IPv6Request
		if err := httputils.ReadJSON(r, &req); err != nil {
			return err
		}
		if req.Enabled == nil {
			return cerrdefs.ErrInvalidArgument.WithMessage("the request lacks the field Enabled: set it to true or false")
		}
		return httputils.WriteJSON(w, http.StatusOK, b.SetIPv6(ctx, *req.Enabled))
	})}
}
