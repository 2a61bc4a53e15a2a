package apiserver

import (
	"context"
	"fmt"
	"net/http"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/internal/text/printable"
)

// This file serves the clients that have mounted the socket read-only: see [Listener.ReadsOnly].

// readable is the allowlist of those clients, by a route's method and pattern. Each entry returns the handler for them.
// A route belongs here only if it changes nothing, contacts no other host than a node, keeps the connection for HTTP,
// and gives neither credentials nor files.
var readable = map[string]func(httputils.APIFunc) httputils.APIFunc{
	"GET /_ping":   unchanged,
	"HEAD /_ping":  unchanged,
	"GET /version": unchanged,
	"GET /info":    blanked,
	"GET /events":  unchanged, // it calls withoutCommand

	"GET /system/df": blanked,
	"GET /plugins":   unchanged,

	"GET /containers/json":            blanked,
	"GET /containers/{name:.*}/json":  blanked,
	"GET /containers/{name:.*}/stats": unchanged,
	"GET /containers/{name:.*}/logs":  unchanged,
	"GET /images/json":                blanked,
	"GET /images/{name:.*}/json":      blanked,
	"GET /volumes":                    blanked,
	"GET /volumes/{name:.+}":          blanked,
	"GET /networks":                   unchanged,
	"GET /networks/":                  unchanged,
	"GET /networks/{id:.+}":           unchanged,

	"GET /swarm":              blanked,
	"GET /nodes":              blanked,
	"GET /nodes/{id}":         blanked,
	"GET /services":           blanked,
	"GET /services/{id}":      blanked,
	"GET /services/{id}/logs": unchanged,
	"GET /tasks":              blanked,
	"GET /tasks/{id}":         blanked,
	"GET /tasks/{id}/logs":    unchanged,
	"GET /secrets":            blanked,
	"GET /secrets/{id}":       blanked,
	"GET /configs":            blanked,
	"GET /configs/{id}":       onlyProxyConfig,

	"GET /metrics":           unchanged,
	"GET /ovnd/counters":     unchanged,
	"GET /ovnd/instances":    unchanged, // `ovnd service ls` shows these two
	"GET /ovnd/replacements": unchanged,
}

func unchanged(serve httputils.APIFunc) httputils.APIFunc { return serve }

// readOnlyRoutes returns the routes for read-only clients. The refused ones stay in the list, so that a path matches the
// same pattern for all clients.
func readOnlyRoutes(all []router.Route) (list []router.Route) {
	for _, route := range all {
		serve := refuseReadOnly
		if adapt := readable[route.Method()+" "+route.Path()]; adapt != nil {
			serve = adapt(route.Handler())
		}
		list = append(list, router.NewRoute(route.Method(), route.Path(), serve))
	}
	return list
}

func refuseReadOnly(_ context.Context, _ http.ResponseWriter, r *http.Request, _ map[string]string) error {
	return cerrdefs.ErrPermissionDenied.WithMessage(fmt.Sprintf(
		"%s %s is refused: the node's socket is mounted read-only, so it changes nothing and gives no tokens, keys, secrets or files. "+
			`For full control of the node, mount /var/run/docker.sock without ":ro" or "readonly"`, r.Method, printable.Text(r.URL.Path)))
}

type readsOnlyKey struct{}

// withAccess stores in a connection's context how to find out whether its client may only read.
func withAccess(ctx context.Context, readsOnly func() bool) context.Context {
	return context.WithValue(ctx, readsOnlyKey{}, readsOnly)
}

func isReadOnly(ctx context.Context) bool {
	readsOnly, ok := ctx.Value(readsOnlyKey{}).(func() bool)
	return ok && readsOnly()
}

// byAccess passes the requests of read-only clients to limited, and all others to full.
func byAccess(full http.Handler, limited func() http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if isReadOnly(r.Context()) {
			limited().ServeHTTP(w, r)
			return
		}
		full.ServeHTTP(w, r)
	})
}
