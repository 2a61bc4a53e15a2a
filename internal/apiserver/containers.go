package apiserver

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/moby/v2/daemon/server/router"
	"github.com/moby/moby/v2/errdefs"
	"github.com/moby/sys/signal"

	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/model"
)

// maxGrace bounds the grace period of a stop, so that it fits a time.Duration.
const maxGrace = 365 * 24 * time.Hour

// containerAPI serves /containers and /exec.
type containerAPI struct {
	backend ContainerBackend
	stored  StoredContainers
	images  ImageBackend
	events  *model.EventLog
	execs   *execs

	// These are for the node's socket.
	swarm  remote.Swarm // nil on a guest
	remote *forwarder
	// forManager is for the managers' channel.
	forManager *audit
}

// containerAPI returns the handlers for a client that may see the containers of visible.
func (s *Server) containerAPI(visible ContainerBackend) *containerAPI {
	return &containerAPI{backend: visible, stored: s.containers, images: s.images, events: s.events, execs: s.execs}
}

// withoutTestCommand hides the command of `ovnd test`. To a script it is the machine and no container, so that
// "docker stop $(docker ps -q)" does not end the script itself.
type withoutTestCommand struct{ ContainerBackend }

func (b withoutTestCommand) Containers() []model.Container {
	return slices.DeleteFunc(slices.Clone(b.ContainerBackend.Containers()), func(c model.Container) bool { return c.IsTestCommand })
}

func (a *containerAPI) routes() []router.Route {
	return []router.Route{
		router.NewGetRoute("/containers/json", a.list),
		router.NewGetRoute("/containers/{name:.*}/json", a.remote.forTask("json", a.inspect)),
		router.NewGetRoute("/containers/{name:.*}/logs", a.remote.forTask("logs", a.logs)),
		router.NewGetRoute("/containers/{name:.*}/top", a.remote.forTask("top", a.top)),
		router.NewPostRoute("/containers/{name:.*}/stop", a.remote.forTask("stop", a.stopOne)),
		router.NewPostRoute("/containers/{name:.*}/kill", a.remote.forTask("kill", a.kill)),
		router.NewPostRoute("/containers/{name:.*}/wait", a.wait),
		router.NewPostRoute("/containers/{name:.*}/attach", a.attach),
		router.NewPostRoute("/containers/{name:.*}/exec", a.remote.forTask("exec", a.execCreate)),
		router.NewGetRoute("/exec/{id:.*}/json", a.remote.forExec("json", a.execInspect)),
		router.NewPostRoute("/exec/{id:.*}/start", a.remote.forExec("start", a.execStart)),
		router.NewPostRoute("/exec/{id:.*}/resize", a.remote.forExec("resize", a.execResize)),
	}
}

// find returns the container with this ID, name (with or without Docker's slash), task
// name as in `service ps`, or unique ID prefix, in this order.
func (a *containerAPI) find(term string) (model.Container, error) {
	list := a.backend.Containers()
	c, err := remote.FindContainer(list, term)
	switch {
	case !cerrdefs.IsNotFound(err):
		return c, err
	case strings.Contains(term, "."):
		if host := a.hostOf(term); host != "" {
			err = remote.NoSuchContainer(term + " on this node: it runs on " + host)
		}
	case slices.ContainsFunc(list, func(c model.Container) bool { return remote.ServiceOf(c) == term }):
		err = remote.NoSuchContainer(term + ` is a service: name one of its tasks ("docker ps" lists those on this node)`)
	}
	return c, err
}

// hostOf returns the node that runs the task SERVICE.SLOT. Only managers know it.
func (a *containerAPI) hostOf(task string) string {
	t, _ := remote.FindTask(a.swarm, task)
	if t == nil || !remote.TaskRuns(t) {
		return ""
	}
	n, _ := a.swarm.GetNode(t.NodeID)
	return n.Description.Hostname
}

// findRunning is find, but fails for a container that is not running.
func (a *containerAPI) findRunning(term string) (model.Container, error) {
	c, err := a.find(term)
	if err == nil && !c.Running() {
		err = remote.NotRunning(c.ID)
	}
	return c, err
}

func (a *containerAPI) list(_ context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
	q, err := parseListQuery(r)
	if err != nil {
		return err
	}
	if q.images, err = derivedImages(a.images, q.filters["ancestor"]); err != nil {
		return err
	}
	all := a.backend.Containers()
	list, err := q.choose(all)
	if err != nil {
		return err
	}
	now, size := time.Now(), isTrue(r.URL.Query().Get("size"))
	ids := make(map[string]string) // of images, by name
	linked := linkNames(all)
	out := make([]container.Summary, 0, len(list))
	for _, c := range list {
		s := summary(c, now)
		s.Image = a.imageName(c, ids)
		s.Names = append(s.Names, linked["/"+c.Name]...)
		if size && c.Sizes != nil {
			s.SizeRw, s.SizeRootFs = c.Sizes()
		}
		out = append(out, s)
	}
	return httputils.WriteJSON(w, http.StatusOK, out)
}

// imageName returns the name of the container's image, or the image's ID if the name has
// moved to another image. ids has the results of earlier calls.
func (a *containerAPI) imageName(c model.Container, ids map[string]string) string {
	if c.ImageID == "" {
		return c.Image
	}
	id, ok := ids[c.Image]
	if !ok {
		if img, err := a.images.Get(c.Image); err == nil {
			id = img.ID
		}
		ids[c.Image] = id
	}
	if id != c.ImageID {
		return c.ImageID
	}
	return c.Image
}

func (a *containerAPI) inspect(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	c, err := a.find(vars["name"])
	if err != nil {
		return err
	}
	out := inspectContainer(c)
	out.ExecIDs = a.execs.running(c.ID)
	hc := *out.HostConfig // the original is the backend's
	hc.Links = a.inspectLinks(c)
	out.HostConfig = &hc
	if c.Sizes != nil && isTrue(r.URL.Query().Get("size")) {
		written, all := c.Sizes()
		out.SizeRw, out.SizeRootFs = &written, &all
	}
	return httputils.WriteJSON(w, http.StatusOK, inspectFor(httputils.VersionFromContext(ctx), out))
}

// stopOne stops a container. The stop continues if the client disconnects.
func (a *containerAPI) stopOne(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	opts, err := parseStop(r)
	if err != nil {
		return err
	}
	c, err := a.find(vars["name"])
	if err != nil {
		return err
	}
	if !isActive(c) {
		w.WriteHeader(http.StatusNotModified)
		return nil
	}
	if err := a.backend.ContainerStop(ctx, c.ID, opts); err != nil {
		return fmt.Errorf("cannot stop container: %s: %w", vars["name"], err)
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

func parseStop(r *http.Request) (model.StopOptions, error) {
	var opts model.StopOptions
	query := r.URL.Query()
	var err error
	if s := query.Get("signal"); s != "" {
		if opts.Signal, err = parseSignal(s); err != nil {
			return opts, err
		}
	}
	if s := query.Get("t"); s != "" {
		seconds, err := strconv.Atoi(s)
		if err != nil || seconds > int(maxGrace/time.Second) {
			return opts, invalid("invalid value for t: %q: want seconds, at most %d, -1 for no limit", s, int(maxGrace/time.Second))
		}
		grace := time.Duration(max(seconds, -1)) * time.Second
		opts.Grace = &grace
	}
	return opts, nil
}

// parseSignal reads a signal's name or number.
func parseSignal(s string) (syscall.Signal, error) {
	sig, err := signal.ParseSignal(s)
	if err == nil && sig > 64 {
		err = fmt.Errorf("invalid signal: %s", s)
	}
	if err != nil {
		return 0, errdefs.InvalidParameter(err)
	}
	return sig, nil
}

func (a *containerAPI) kill(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	sig := syscall.SIGKILL
	if s := r.URL.Query().Get("signal"); s != "" {
		var err error
		if sig, err = parseSignal(s); err != nil {
			return err
		}
	}
	c, err := a.find(vars["name"])
	if err == nil && !isActive(c) {
		err = remote.NotRunning(c.ID)
	}
	if err == nil {
		err = a.backend.ContainerKill(ctx, c.ID, sig)
	}
	if err != nil {
		return fmt.Errorf("cannot kill container: %s: %w", vars["name"], err)
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// wait sends the status line at once, so that the client knows that the wait has begun.
// It sends the body when the condition holds.
func (a *containerAPI) wait(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	condition := container.WaitConditionNotRunning
	if s := r.URL.Query().Get("condition"); s != "" {
		condition = container.WaitCondition(s)
	}
	switch condition {
	case container.WaitConditionNotRunning, container.WaitConditionNextExit, container.WaitConditionRemoved:
	default:
		return invalid("invalid condition: %q", condition)
	}
	c, err := a.find(vars["name"])
	if err != nil {
		return err
	}
	wait, err := a.backend.ContainerWait(c.ID, condition)
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusOK)
	if http.NewResponseController(w).Flush() != nil {
		return nil // the client has disconnected
	}
	ctx, cancel := a.streamContext(ctx)
	defer cancel()
	var resp container.WaitResponse
	exit, err := wait(ctx)
	switch {
	case ctx.Err() != nil:
		return nil
	case err != nil:
		resp.StatusCode, resp.Error = -1, &container.WaitExitError{Message: err.Error()}
	default:
		resp.StatusCode = int64(exit.Code)
		if exit.Error != "" {
			resp.Error = &container.WaitExitError{Message: exit.Error}
		}
	}
	_ = json.NewEncoder(w).Encode(resp) // the client has disconnected
	return nil
}

// streamContext returns a context that ends with ctx or when the server ends its streams.
func (a *containerAPI) streamContext(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(a.execs.ctx, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}
