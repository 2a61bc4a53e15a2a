package apiserver

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"slices"

	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/internal/apiserver/faults"
	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/cluster/channel"
	"github.com/ovnd/ovnd/internal/cluster/volumecopy"
	"github.com/ovnd/ovnd/internal/model"
)

// ChannelRoutes returns all routes that a manager may call on this node. docs/reference/security.md lists them.
func (s *Server) ChannelRoutes(
	capture CaptureBackend, check CheckBackend, source VolumeSource, agent *volumecopy.Agent,
	flows FlowBackend, injector faults.Backend, counters CounterBackend, others *remote.Client,
) []router.Route {
	log := &audit{s.log, others.Nodes}
	a, logged := s.containerAPI(tasksOnly{s.containers}), log.logged
	a.forManager = log
	backup := backupServer{s.streams, source, log}
	volumes := managersVolumes{volumeFinder{others, s.containers, s.volumes}, log}
	borrower := faults.NewBorrower(injector, s.containers, log.record)
	return []router.Route{
		router.NewGetRoute("/containers/{name:.*}/json", logged("inspect", a.inspect)),
		router.NewGetRoute("/containers/{name:.*}/logs", logged("logs", a.logs)),
		router.NewGetRoute("/containers/{name:.*}/top", logged("top", a.top)),
		router.NewGetRoute("/containers/{name:.*}/stats", logged("stats", a.stats)),
		router.NewPostRoute("/containers/{name:.*}/stop", logged("stop", a.stopOne)),
		router.NewPostRoute("/containers/{name:.*}/kill", logged("kill", a.kill)),
		router.NewPostRoute("/containers/{name:.*}/pause", logged("pause", a.pause)),
		router.NewPostRoute("/containers/{name:.*}/unpause", logged("unpause", a.unpause)),
		router.NewHeadRoute("/containers/{name:.*}/archive", logged("stat file", a.statArchive)),
		router.NewGetRoute("/containers/{name:.*}/archive", logged("copy from", a.getArchive)),
		router.NewPutRoute("/containers/{name:.*}/archive", logged("copy to", a.putArchive)),
		router.NewPostRoute("/containers/{name:.*}/exec", a.execCreate), // it logs the command
		router.NewGetRoute("/exec/{id:.*}/json", a.execInspect),
		router.NewPostRoute("/exec/{id:.*}/start", a.execStart),
		router.NewPostRoute("/exec/{id:.*}/resize", a.execResize),

		router.NewPostRoute(capturePath, a.captureTask(s.streams, capture)),
		router.NewGetRoute(tracePath, a.traceTask(check)),
		router.NewGetRoute(portsPath, a.portsOfTask(check)),
		router.NewGetRoute(flowsPath, ownFlows(flows, others, log.record)),
		router.NewGetRoute(remote.CountersPath, ownCounters(counters)), // not logged: top asks every second

		router.NewGetRoute(volumeListPath, backup.list),
		router.NewGetRoute(volumeFilesPath, backup.files),
		router.NewGetRoute(nodeVolumesPath, volumes.list),
		router.NewDeleteRoute(nodeVolumesPath, volumes.remove),
		router.NewPostRoute(volumeStepPath, serveVolumeStep(s.streams, agent, log)),

		router.NewPostRoute(faults.SurveyPath, borrower.Survey),
		router.NewPutRoute(faults.Path+"/{id}", borrower.Put),
		router.NewDeleteRoute(faults.Path+"/{id}", borrower.Remove),
	}
}

// RunChannel serves the result of [Server.ChannelRoutes] to the managers that ln has admitted, until ctx ends.
func (s *Server) RunChannel(ctx context.Context, ln *channel.Listener, routes []router.Route) error {
	return s.serve(ctx, ln, limitBody(s.mux(routes)), withManager)
}

type managerKey struct{}

// withManager stores the node ID of a connection's manager in the context.
func withManager(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, managerKey{}, c.(*channel.Conn).Peer())
}

// An audit logs what managers do on this node.
type audit struct {
	log   *slog.Logger
	nodes remote.Dialer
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
