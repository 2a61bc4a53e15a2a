package apiserver

import (
	"context"
	"fmt"
	"net/http"
	"slices"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/image"
	"github.com/moby/moby/api/types/registry"
	"github.com/moby/moby/api/types/volume"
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

// missingRoutes covers the parts of Docker's API that ovnd does not have. `docker
// inspect NAME` tries one kind of object after another and stops at any status but "not
// found", so it gets that here. `docker ps` gets an empty list if there are no
// containers. A node has all backends, but other callers of New may leave out those that
// Config calls optional: these routes answer in their place.
func missingRoutes() []router.Route {
	methods := []string{http.MethodGet, http.MethodHead, http.MethodPost, http.MethodPut, http.MethodDelete}
	list := slices.Grow([]router.Route{
		router.NewGetRoute("/containers/json", answer([]container.Summary{})),
		router.NewGetRoute("/containers/{name:.*}/json", notFound("No such container: %s")),
		router.NewPostRoute("/containers/prune", answer(container.PruneReport{ContainersDeleted: []string{}})),
		router.NewGetRoute("/images/json", answer([]image.Summary{})),
		router.NewPostRoute("/images/prune", answer(image.PruneReport{ImagesDeleted: []image.DeleteResponse{}})),
		router.NewGetRoute("/volumes", answer(volume.ListResponse{Volumes: []volume.Volume{}, Warnings: []string{}})),
		router.NewPostRoute("/volumes/prune", answer(volume.PruneReport{VolumesDeleted: []string{}})),
		router.NewGetRoute("/images/{name:.*}/json", notFound("No such image: %s")),
		router.NewGetRoute("/volumes/{name:.+}", notFound("get %s: no such volume")),
		router.NewGetRoute("/plugins/{name:.+}/json", notFound("plugin %q not found")),
		router.NewGetRoute("/distribution/{name:.*}/json", noDigest),
	}, 2*len(methods)*len(missing))
	for _, method := range methods {
		for name := range missing {
			list = append(list,
				router.NewRoute(method, "/"+name, refuse(name)),
				router.NewRoute(method, "/"+name+"/{rest:.*}", refuse(name)))
		}
	}
	return list
}

// noDigest serves the digest of an image for a node without a store, when the docker
// CLI creates a service. The response has no digest, so the CLI uses the image's tag.
// An error would make it print a warning about registries.
func noDigest(_ context.Context, w http.ResponseWriter, _ *http.Request, _ map[string]string) error {
	return httputils.WriteJSON(w, http.StatusOK, registry.DistributionInspect{})
}

func notFound(format string) httputils.APIFunc {
	return func(_ context.Context, _ http.ResponseWriter, _ *http.Request, vars map[string]string) error {
		return cerrdefs.ErrNotFound.WithMessage(fmt.Sprintf(format, vars["name"]))
	}
}

func refuse(name string) httputils.APIFunc {
	return func(context.Context, http.ResponseWriter, *http.Request, map[string]string) error {
		return cerrdefs.ErrNotImplemented.WithMessage("ovnd does not have " + missing[name])
	}
}
