package apiserver

import (
	"context"
	"net/http"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"

	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/model"
)

// storedRoutes returns the calls that need stored containers.
func (a *containerAPI) storedRoutes() []router.Route {
	return []router.Route{
		router.NewPostRoute("/containers/create", a.create),
		router.NewPostRoute("/containers/prune", a.prune),
		router.NewPostRoute("/containers/{name:.*}/start", a.start),
		router.NewPostRoute("/containers/{name:.*}/restart", a.restart),
		router.NewPostRoute("/containers/{name:.*}/rename", a.rename),
		router.NewPostRoute("/containers/{name:.*}/update", a.update),
		router.NewPostRoute("/containers/{name:.*}/pause", a.remote.forTask("pause", a.pause)),
		router.NewPostRoute("/containers/{name:.*}/unpause", a.remote.forTask("unpause", a.unpause)),
		router.NewPostRoute("/containers/{name:.*}/resize", a.resize),
		router.NewGetRoute("/containers/{name:.*}/attach/ws", a.attachWebsocket),
		router.NewGetRoute("/containers/{name:.*}/stats", a.remote.forTask("stats", a.stats)),
		router.NewGetRoute("/containers/{name:.*}/export", a.export),
		router.NewGetRoute("/containers/{name:.*}/changes", a.changes),
		router.NewHeadRoute("/containers/{name:.*}/archive", a.remote.forTask("archive", a.statArchive)),
		router.NewGetRoute("/containers/{name:.*}/archive", a.remote.forTask("archive", a.getArchive)),
		router.NewPutRoute("/containers/{name:.*}/archive", a.remote.forTask("archive", a.putArchive)),
		router.NewPostRoute("/commit", a.commit),
		router.NewDeleteRoute("/containers/{name:.*}", a.remove),
	}
}

// findStored is find, but fails for a container that belongs to a service or to `ovnd
// run`. verb, a participle such as "renamed", is for the error.
func (a *containerAPI) findStored(term, verb string) (model.Container, error) {
	c, err := a.find(term)
	if err == nil && c.Stored == nil {
		err = cerrdefs.ErrConflict.WithMessage("container " + c.Name + " cannot be " + verb + ": it belongs to a service or to `ovnd run`; " + instead[verb])
	}
	return c, err
}

// instead says what to do with such a container, by verb.
var instead = map[string]string{
	"started":   "`service update --force` restarts the tasks of a service",
	"restarted": "`service update --force` restarts the tasks of a service",
	"renamed":   "its name comes from the service or from `ovnd run --name`",
	"updated":   "use `service update`",
	"removed":   "scale or remove the service, or stop the process",
	"resized":   "use exec -it",
}

// start answers 304 if the container is running already.
func (a *containerAPI) start(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	if r.ContentLength > 7 { // more than {} or null
		return invalid("starting container with non-empty request body was deprecated since API v1.22 and removed in v1.24")
	}
	c, err := a.findStored(vars["name"], "started")
	if err != nil {
		return err
	}
	switch c.State.Status {
	case container.StatePaused:
		return cerrdefs.ErrConflict.WithMessage("cannot start a paused container, try unpause instead")
	case container.StateRunning:
		w.WriteHeader(http.StatusNotModified)
		return nil
	}
	if err := a.stored.StartContainer(ctx, c.ID); err != nil {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

func (a *containerAPI) restart(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	opts, err := parseStop(r)
	if err != nil {
		return err
	}
	c, err := a.findStored(vars["name"], "restarted")
	if err != nil {
		return err
	}
	if err := a.stored.RestartContainer(ctx, c.ID, opts); err != nil {
		return err
	}
	a.events.Publish(model.ContainerEvent(c, events.ActionRestart, nil))
	w.WriteHeader(http.StatusNoContent)
	return nil
}

func (a *containerAPI) rename(_ context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	c, err := a.findStored(vars["name"], "renamed")
	if err != nil {
		return err
	}
	if err := a.stored.RenameContainer(c.ID, r.URL.Query().Get("name")); err != nil {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

func (a *containerAPI) update(_ context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	var req container.UpdateConfig
	if err := httputils.ReadJSON(r, &req); err != nil {
		return err
	}
	c, err := a.findStored(vars["name"], "updated")
	if err != nil {
		return err
	}
	if err := container.ValidateRestartPolicy(req.RestartPolicy); err != nil {
		return invalid("%w", err)
	}
	warnings, err := a.stored.UpdateContainer(c.ID, req)
	if err != nil {
		return err
	}
	a.events.Publish(model.ContainerEvent(c, events.ActionUpdate, nil))
	return httputils.WriteJSON(w, http.StatusOK, container.UpdateResponse{Warnings: warnings})
}

func (a *containerAPI) pause(_ context.Context, w http.ResponseWriter, _ *http.Request, vars map[string]string) error {
	c, err := a.findRunning(vars["name"])
	if err != nil {
		return err
	}
	if c.State.Status == container.StatePaused {
		return cerrdefs.ErrConflict.WithMessage("Container " + c.ID + " is already paused")
	}
	if err := a.stored.PauseContainer(c.ID); err != nil {
		return err
	}
	a.events.Publish(model.ContainerEvent(c, events.ActionPause, nil))
	w.WriteHeader(http.StatusNoContent)
	return nil
}

func (a *containerAPI) unpause(_ context.Context, w http.ResponseWriter, _ *http.Request, vars map[string]string) error {
	c, err := a.find(vars["name"])
	if err != nil {
		return err
	}
	if c.State.Status != container.StatePaused {
		return cerrdefs.ErrConflict.WithMessage("Container " + c.ID + " is not paused")
	}
	if err := a.stored.UnpauseContainer(c.ID); err != nil {
		return err
	}
	a.events.Publish(model.ContainerEvent(c, events.ActionUnPause, nil))
	w.WriteHeader(http.StatusNoContent)
	return nil
}

func (a *containerAPI) resize(_ context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	rows, columns, err := terminalSize(r)
	if err != nil {
		return err
	}
	c, err := a.findStored(vars["name"], "resized")
	if err == nil && !c.Running() {
		err = remote.NotRunning(c.ID)
	}
	if err != nil {
		return err
	}
	if err := a.stored.ResizeContainer(c.ID, rows, columns); err != nil {
		return err
	}
	w.WriteHeader(http.StatusOK)
	return nil
}

func (a *containerAPI) remove(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	if err := httputils.ParseForm(r); err != nil {
		return err
	}
	if httputils.BoolValue(r, "link") {
		return a.removeLink(w, vars["name"])
	}
	c, err := a.findStored(vars["name"], "removed")
	if err != nil {
		return err
	}
	if err := a.stored.RemoveContainer(ctx, c.ID, httputils.BoolValue(r, "force"), httputils.BoolValue(r, "v")); err != nil {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// prune removes all containers that are not running.
func (a *containerAPI) prune(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	match, err := pruneFilter(r.URL.Query().Get("filters"), time.Now())
	if err != nil {
		return err
	}
	report := container.PruneReport{ContainersDeleted: []string{}}
	for _, c := range a.backend.Containers() {
		if c.Stored == nil || isActive(c) || !match(c.Labels, c.Created) {
			continue
		}
		var size int64
		if c.Sizes != nil {
			size, _ = c.Sizes()
		}
		if err := a.stored.RemoveContainer(ctx, c.ID, false, false); err != nil {
			continue // another request has started or removed it
		}
		report.ContainersDeleted = append(report.ContainersDeleted, c.ID)
		report.SpaceReclaimed += uint64(max(size, 0))
	}
	publishPrune(a.events, events.ContainerEventType, report.SpaceReclaimed)
	return httputils.WriteJSON(w, http.StatusOK, report)
}
