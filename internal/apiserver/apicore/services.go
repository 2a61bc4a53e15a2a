package apicore

import (
	"context"
	"net/http"

	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/api/types"
)

// A ServiceBackend lists the services that can be reached, and lets programs take their place.
type ServiceBackend interface {
	// Services lists those of the networks, or of all if networks is empty.
	Services(ctx context.Context, networks []string) ([]types.ReachableService, error)
	// Replaceable fails if the caller may not take the service's place, or somebody else has it.
	Replaceable(ctx context.Context, service string) (types.ReplaceTarget, error)
	OpenReplace(ctx context.Context, req types.ReplaceRequest) (types.ProxySession, ProxySession, error)
}

// ServiceRoutes serves the calls of backend. Sessions end with stop.
func ServiceRoutes(stop context.Context, backend ServiceBackend) []router.Route {
	a := serviceAPI{backend}
	checkReplace := func(req types.ReplaceRequest) error { return checkName(req.Service) }
	return []router.Route{
		router.NewGetRoute("/ovnd/services", a.services),
		router.NewGetRoute("/ovnd/replaceable/{service}", a.replaceable),
		router.NewPostRoute("/ovnd/replace", Session(stop, checkReplace, backend.OpenReplace)),
	}
}

type serviceAPI struct{ backend ServiceBackend }

func (a serviceAPI) services(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	networks := r.URL.Query()["network"]
	if err := checkNetworks(networks); err != nil {
		return err
	}
	list, err := a.backend.Services(ctx, networks)
	if err != nil {
		return err
	}
	if list == nil {
		list = []types.ReachableService{}
	}
	return httputils.WriteJSON(w, http.StatusOK, list)
}

func (a serviceAPI) replaceable(ctx context.Context, w http.ResponseWriter, _ *http.Request, vars map[string]string) error {
	if err := checkName(vars["service"]); err != nil {
		return err
	}
	target, err := a.backend.Replaceable(ctx, vars["service"])
	if err != nil {
		return err
	}
	return httputils.WriteJSON(w, http.StatusOK, target)
}
