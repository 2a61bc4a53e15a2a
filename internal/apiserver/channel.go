package apiserver

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"slices"

	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/internal/apiserver/apicore"
	"github.com/ovnd/ovnd/internal/apiserver/faults"
	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/cluster/channel"
	"github.com/ovnd/ovnd/internal/model"
)

// channelRoutes are all that a manager may call on another node. docs/reference/security.md lists them.
func channelRoutes(streams context.Context, cfg Config, e *execs) []router.Route {
	if cfg.Containers == nil || cfg.Nodes == nil {
		return nil
	}
	tasks := tasksOnly{cfg.Containers}
	a := &containerAPI{backend: tasks, events: cfg.Events, execs: e, stored: cfg.Stored, images: cfg.Images, forManager: &audit{cfg.Log, cfg.Nodes}}
	logged := a.forManager.logged
	list := []router.Route{
		router.NewGetRoute("/containers/{name:.*}/json", logged("inspect", a.inspect)),
		router.NewGetRoute("/containers/{name:.*}/logs", logged("logs", a.logs)),
		router.NewGetRoute("/containers/{name:.*}/top", logged("top", a.top)),
		router.NewPostRoute("/containers/{name:.*}/stop", logged("stop", a.stopOne)),
		router.NewPostRoute("/containers/{name:.*}/kill", logged("kill", a.kill)),
		router.NewPostRoute("/containers/{name:.*}/exec", a.execCreate), // it logs the command
		router.NewGetRoute("/exec/{id:.*}/json", a.execInspect),
		router.NewPostRoute("/exec/{id:.*}/start", a.execStart),
		router.NewPostRoute("/exec/{id:.*}/resize", a.execResize),
	}
	if cfg.Stored != nil {
		list = append(list,
			router.NewGetRoute("/containers/{name:.*}/stats", logged("stats", a.stats)),
			router.NewHeadRoute("/containers/{name:.*}/archive", logged("stat file", a.statArchive)),
			router.NewGetRoute("/containers/{name:.*}/archive", logged("copy from", a.getArchive)),
			router.NewPutRoute("/containers/{name:.*}/archive", logged("copy to", a.putArchive)),
			router.NewPostRoute("/containers/{name:.*}/pause", logged("pause", a.pause)),
			router.NewPostRoute("/containers/{name:.*}/unpause", logged("unpause", a.unpause)))
	}
	if cfg.Capture != nil {
		list = append(list, router.NewPostRoute(capturePath, a.captureTask(streams, cfg.Capture)))
	}
	list = append(list, checkRoutesForManagers(a, cfg.Check)...)
	list = append(list, backupRoutesForManagers(streams, cfg, a.forManager)...)
	list = append(list, volumeRoutesForManagers(cfg, a.forManager)...)
	list = append(list, volumeCopyRoutesForManagers(streams, cfg.VolumeAgent, a.forManager)...)
	list = append(list, flowRoutesForManagers(cfg.Flows, cfg.Nodes, a.forManager.record)...)
	list = append(list, faults.RoutesForManagers(cfg.Faults, cfg.Containers, a.forManager.record)...)
	if cfg.Counters != nil { // not logged: top asks every second
		list = append(list, router.NewGetRoute(remote.CountersPath, func(_ context.Context, w http.ResponseWriter, _ *http.Request, _ map[string]string) error {
			return httputils.WriteJSON(w, http.StatusOK, cfg.Counters.Counters())
		}))
	}
	return list
}

// RunChannel serves the managers that ln has admitted, until ctx ends.
func (s *Server) RunChannel(ctx context.Context, ln *channel.Listener) error {
	return apicore.Server{Handler: s.forManagers, ConnContext: withManager, EndStreams: s.endStreams, Grace: s.grace, Log: s.log}.Run(ctx, ln)
}

type managerKey struct{}

// withManager stores the node ID of a connection's manager in the context.
func withManager(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, managerKey{}, c.(*channel.Conn).Peer())
}

// An audit logs what managers do on this node.
type audit struct {
	log   *slog.Logger
	nodes NodeDialer
}

func (a *audit) record(ctx context.Context, action, task string, more ...any) {
	a.log.Info("request of a manager", append([]any{"manager", ctx.Value(managerKey{}), "action", action, "task", task}, more...)...)
}

func (a *audit) logged(action string, next httputils.APIFunc) httputils.APIFunc {
	return func(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
		a.record(ctx, action, vars["name"])
		return next(ctx, w, r, vars)
	}
}

// tasksOnly hides the containers and commands of the node's user.
type tasksOnly struct{ ContainerBackend }

func (b tasksOnly) Containers() []model.Container {
	return slices.DeleteFunc(slices.Clone(b.ContainerBackend.Containers()), func(c model.Container) bool { return !remote.IsTask(c) || c.Stored != nil })
}

// captureTask serves captures whose target is one task.
func (a *containerAPI) captureTask(streams context.Context, backend CaptureBackend) httputils.APIFunc {
	return func(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
		req, err := readCapture(r)
		if err != nil {
			return err
		}
		a.forManager.record(ctx, "capture", req.Target, "filter", req.Filter)
		c, err := a.findRunning(req.Target)
		if err != nil {
			return err
		}
		req.Target = c.Name
		return sendCapture(ctx, streams, w, backend, req)
	}
}
