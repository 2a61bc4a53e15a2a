package apiserver

import (
	"context"
	"net/http"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/router"
	swarmrouter "github.com/moby/moby/v2/daemon/server/router/swarm"

	"github.com/ovnd/ovnd/internal/apiserver/faults"
)

// GuestConfig takes the place of a [SwarmBackend] on a guest.
type GuestConfig struct {
	// Info returns the Swarm part of /info.
	Info func() swarm.Info
	// Leave ends the guest's access for good, and makes it stop.
	Leave func() error
	// Refusal is the answer to calls that manage the swarm.
	Refusal string
}

// A swarmState describes the place of a member or guest in its swarm; see [SwarmBackend].
type swarmState interface {
	Info(ctx context.Context) swarm.Info
	Status() string
}

func (cfg *Config) swarmState() swarmState {
	if cfg.AsGuest != nil {
		return guestState{cfg.AsGuest.Info}
	}
	return cfg.Swarm
}

type guestState struct{ info func() swarm.Info }

func (g guestState) Info(context.Context) swarm.Info { return g.info() }

func (g guestState) Status() string {
	state := g.info().LocalNodeState
	if state == swarm.LocalNodeStateActive {
		return string(state) + "/guest"
	}
	return string(state)
}

// managerPaths begin the calls that a guest refuses.
var managerPaths = []string{
	"/swarm", "/nodes", "/services", "/tasks", "/secrets", "/configs",
	"/ovnd/invitations", "/ovnd/guests", "/ovnd/replacements", "/ovnd/instances", "/ovnd/backup", "/ovnd/handover", faults.Path, "/ovnd/stack",
}

// swarmRoutes serves the calls that manage the swarm. Of these a guest has only /swarm/leave.
func swarmRoutes(cfg Config) router.Router {
	g := cfg.AsGuest
	if g == nil {
		return delayLogFlushes(swarmrouter.NewRouter(cfg.Swarm))
	}
	list := routes{router.NewPostRoute("/swarm/leave", func(context.Context, http.ResponseWriter, *http.Request, map[string]string) error {
		return g.Leave()
	})}
	refuse := func(context.Context, http.ResponseWriter, *http.Request, map[string]string) error {
		return cerrdefs.ErrUnavailable.WithMessage(g.Refusal) // a worker's status
	}
	for _, method := range []string{http.MethodGet, http.MethodPost, http.MethodDelete} {
		for _, path := range managerPaths {
			list = append(list, router.NewRoute(method, path, refuse), router.NewRoute(method, path+"/{rest:.*}", refuse))
		}
	}
	return list
}
