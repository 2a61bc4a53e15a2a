package apicore

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"sync"

	"github.com/gorilla/mux"
	"github.com/moby/moby/client/pkg/versions"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"
	"github.com/moby/moby/v2/errdefs"

	"github.com/ovnd/ovnd/internal/proc/buildinfo"
	"github.com/ovnd/ovnd/internal/text/printable"
)

const (
	// APIVersion is the Docker Engine API version of the moby release in go.mod.
	APIVersion = "1.56"
	// MinAPIVersion is the oldest supported version.
	MinAPIVersion = "1.24"
)

// versionPrefix may stand in front of each route's path.
const versionPrefix = "/v{version:[0-9.]+}"

// NewMux serves the routes with the paths, headers and version checks of dockerd.
// Moby's own server would link the daemon's configuration, BuildKit's and their
// exporters for traces.
//
// Compiling the patterns of all routes would delay each start by 25 ms. So the routes that share the first
// element of their path are compiled with the first request for one of them.
func NewMux(log *slog.Logger, engineVersion string, all []router.Route) http.Handler {
	lazily := func(first string) func() http.Handler {
		return sync.OnceValue(func() http.Handler {
			return compile(log, engineVersion, slices.DeleteFunc(slices.Clone(all), func(route router.Route) bool {
				own := FirstElement(route.Path())
				return own != first && !strings.Contains(own, "{")
			}))
		})
	}
	groups, others := make(map[string]func() http.Handler), lazily("")
	for _, route := range all {
		first := FirstElement(route.Path())
		groups[first] = lazily(first)
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		group := groups[FirstElement(r.URL.Path)]
		if group == nil {
			group = others
		}
		group().ServeHTTP(w, r)
	})
}

// FirstElement returns the first element of a path that is not its API version.
func FirstElement(path string) string {
	first, rest, _ := strings.Cut(strings.TrimPrefix(path, "/"), "/")
	if strings.TrimRight(first, "0123456789.") == "v" {
		first, _, _ = strings.Cut(rest, "/")
	}
	return first
}

// compile returns a handler that tries the routes in order.
func compile(log *slog.Logger, engineVersion string, routes []router.Route) http.Handler {
	m := mux.NewRouter()
	for _, route := range routes {
		serve := withVersion(engineVersion, route.Handler())
		handler := func(w http.ResponseWriter, r *http.Request) {
			log.Debug("api request", "method", r.Method, "path", r.URL.Path)
			if err := serve(r.Context(), w, r, mux.Vars(r)); err != nil {
				answerError(log, w, r, err)
			}
		}
		m.Path(versionPrefix + route.Path()).Methods(route.Method()).HandlerFunc(handler)
		m.Path(route.Path()).Methods(route.Method()).HandlerFunc(handler)
	}
	notFound := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { WriteError(w, http.StatusNotFound, "page not found") })
	m.NotFoundHandler, m.MethodNotAllowedHandler = notFound, notFound
	return m
}

// withVersion refuses API versions that are not supported, and tells next the request's.
func withVersion(engineVersion string, next httputils.APIFunc) httputils.APIFunc {
	return func(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
		w.Header().Set("Server", "Docker/"+engineVersion+" ("+runtime.GOOS+")")
		w.Header().Set("Api-Version", APIVersion)
		w.Header().Set("Ostype", runtime.GOOS)
		w.Header().Set("Docker-Experimental", "false")
		if err := refuseOldCommand(r); err != nil {
			return err
		}
		version := vars["version"]
		switch {
		case version == "":
			version = APIVersion
		case versions.LessThan(version, MinAPIVersion):
			return errdefs.InvalidParameter(fmt.Errorf("client version %s is too old. Minimum supported API version is %s, please upgrade your client to a newer version", version, MinAPIVersion))
		case versions.GreaterThan(version, APIVersion):
			return errdefs.InvalidParameter(fmt.Errorf("client version %s is too new. Maximum supported API version is %s", version, APIVersion))
		}
		return next(context.WithValue(ctx, httputils.APIVersionKey{}, version), w, r, vars)
	}
}

// refuseOldCommand returns an error for a command of a release that is too old. It may still ask for the node's version.
func refuseOldCommand(r *http.Request) error {
	version, isOvnd := strings.CutPrefix(r.UserAgent(), buildinfo.UserAgentPrefix)
	if first := FirstElement(r.URL.Path); !isOvnd || !buildinfo.IsTooOld(version) || first == "_ping" || first == "version" {
		return nil
	}
	return errdefs.InvalidParameter(buildinfo.CommandTooOld(printable.Text(version)))
}

// IsTrue parses a boolean of a query as Docker does: everything except an explicit
// false is true.
func IsTrue(s string) bool {
	switch strings.ToLower(strings.TrimSpace(s)) {
	case "", "0", "no", "false", "none":
		return false
	}
	return true
}
