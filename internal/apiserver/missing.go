package apiserver

import (
	"context"
	"fmt"
	"net/http"
	"slices"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"
)

// missing names the unsupported parts of Docker's API, by the first element of the
// path.
var missing = map[string]string{
	"auth":         "registries",
	"build":        "builds",
	"commit":       "images",
	"containers":   "this call for containers",
	"distribution": "registries",
	"exec":         "this call for containers",
	"grpc":         "builds",
	"images":       "images",
	"plugins":      "plugins",
	"session":      "builds",
	"system":       "this call for the system",
	"volumes":      "volumes",
}

// missingRoutes covers the parts of Docker's API that ovnd does not have. `docker inspect NAME` tries one kind of
// object after another and stops at any status but "not found", so it gets that status for a plugin.
func missingRoutes() []router.Route {
	methods := []string{http.MethodGet, http.MethodHead, http.MethodPost, http.MethodPut, http.MethodDelete}
	list := slices.Grow([]router.Route{router.NewGetRoute("/plugins/{name:.+}/json", noSuchPlugin)}, 2*len(methods)*len(missing))
	for _, method := range methods {
		for name := range missing {
			list = append(list,
				router.NewRoute(method, "/"+name, refuse(name)),
				router.NewRoute(method, "/"+name+"/{rest:.*}", refuse(name)))
		}
	}
	return list
}

func noSuchPlugin(_ context.Context, _ http.ResponseWriter, _ *http.Request, vars map[string]string) error {
	return cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf("plugin %q not found", vars["name"]))
}

func refuse(name string) httputils.APIFunc {
	return func(context.Context, http.ResponseWriter, *http.Request, map[string]string) error {
		return cerrdefs.ErrNotImplemented.WithMessage("ovnd does not have " + missing[name])
	}
}
