package apiserver

import (
	"context"
	"net/http"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/internal/apiserver/faults"
)

// A GuestState returns the Swarm part of a guest's /info. It implements [SwarmState].
type GuestState func() swarm.Info

// Info implements [SwarmState].
func (g GuestState) Info(context.Context) swarm.Info { return g() }

// Status implements [SwarmState].
func (g GuestState) Status() string {
	state := g().LocalNodeState
	if state == swarm.LocalNodeStateActive {
		return string(state) + "/guest"
	}
	return string(state)
}

// managerPaths begin the calls that a guest refuses.
var managerPaths = []string{
	"/swarm", "/nodes", "/services", "/tasks", "/secrets", "/configs",
	"/ovnd/invitations", "/ovnd/guests", "/ovnd/replacements", "/ovnd/instances",
	"/ovnd/backup", "/ovnd/handover", faults.Path, "/ovnd/stack",
}

// GuestSwarmRoutes answers a guest's calls that manage the swarm. /swarm/leave calls leave, and all others fail with
// the text refusal.
func GuestSwarmRoutes(leave func() error, refusal string) []router.Route {
	serveLeave := func(context.Context, http.ResponseWriter, *http.Request, map[string]string) error { return leave() }
	refuse := func(context.Context, http.ResponseWriter, *http.Request, map[string]string) error {
		return cerrdefs.ErrUnavailable.WithMessage(refusal) // a worker's status
	}
	list := []router.Route{ //nolint:prealloc // it is built once
		router.NewPostRoute("/swarm/leave", serveLeave), router.NewGetRoute("/ovnd/keys", refuse), router.NewPostRoute("/ovnd/keys/replace", refuse),
	}
	for _, method := range []string{http.MethodGet, http.MethodPost, http.MethodDelete} {
		for _, path := range managerPaths {
			list = append(list, router.NewRoute(method, path, refuse), router.NewRoute(method, path+"/{rest:.*}", refuse))
		}
	}
	return list
}
