package apiserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/v2/daemon/server/httputils"
	"github.com/moby/term"

	"github.com/ovnd/ovnd/internal/model"
)

// resizeTimeout is how long a resize waits for its command to start. Clients send the
// size of their terminal before the start.
const resizeTimeout = 10 * time.Second

// execCreate records a command; execStart starts it.
func (a *containerAPI) execCreate(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	req, keys, err := readExecCreate(r)
	if err != nil {
		return err
	}
	c, err := a.findRunning(vars["name"])
	if err == nil && c.State.Status == container.StatePaused {
		err = cerrdefs.ErrConflict.WithMessage("Container " + c.ID + " is paused, unpause the container before exec")
	}
	if err == nil && c.ImageID == "" {
		err = checkOwnUser(req)
	}
	if err != nil {
		return err
	}
	x := newExecution(c.ID, req, keys)
	if a.forManager != nil {
		x.id += "." + a.forManager.nodes.NodeID() // for forwarder.forExec
		a.forManager.record(ctx, "exec", c.Name, "command", req.Cmd, "user", req.User)
	}
	if err := a.execs.add(x); err != nil {
		return err
	}
	a.publishExec(c, events.ActionExecCreate, x, nil)
	return httputils.WriteJSON(w, http.StatusCreated, container.ExecCreateResponse{ID: x.id})
}

// readExecCreate reads and checks the body of a request to create an exec.
func readExecCreate(r *http.Request) (req container.ExecCreateRequest, detachKeys []byte, err error) {
	if err := httputils.ReadJSON(r, &req); err != nil {
		return req, nil, err
	}
	switch {
	case len(req.Cmd) == 0 || req.Cmd[0] == "":
		return req, nil, invalid("No exec command specified")
	case req.WorkingDir != "" && !filepath.IsAbs(req.WorkingDir):
		return req, nil, invalid("the working directory %q is not an absolute path: give one with --workdir", req.WorkingDir)
	}
	for _, s := range append(append([]string{}, req.Cmd...), req.WorkingDir) {
		if strings.ContainsRune(s, 0) {
			return req, nil, invalid("%q has a zero byte, which a command cannot contain", s)
		}
	}
	for _, s := range req.Env {
		if name, _, _ := strings.Cut(s, "="); name == "" || strings.ContainsRune(s, 0) {
			return req, nil, invalid("invalid environment variable %q: want NAME=VALUE, or NAME to remove it", s)
		}
	}
	if detachKeys, err = term.ToBytes(cmp.Or(req.DetachKeys, "ctrl-p,ctrl-q")); err != nil {
		return req, nil, invalid("Invalid escape keys (%s) provided", req.DetachKeys)
	}
	return req, detachKeys, nil
}

// checkOwnUser refuses users and privileges for a command in a process of `ovnd run`.
// Containers from images have users, and privileges inside the container.
func checkOwnUser(req container.ExecCreateRequest) error {
	switch {
	case req.Privileged:
		return invalid("ovnd has no privileges, so a command cannot get any: leave --privileged out")
	case !isOwnUser(req.User):
		return invalid("ovnd runs every command as its own user, uid %d, not as %q: leave --user out", os.Geteuid(), req.User)
	}
	return nil
}

// isOwnUser reports whether spec, USER[:GROUP] by name or number, is empty or the
// node's own user.
func isOwnUser(spec string) bool {
	if spec == "" {
		return true
	}
	name, group, hasGroup := strings.Cut(spec, ":")
	if hasGroup && group != strconv.Itoa(os.Getegid()) {
		return false
	}
	if name == strconv.Itoa(os.Geteuid()) {
		return true
	}
	self, err := user.Current()
	return err == nil && name == self.Username
}

func (a *containerAPI) execInspect(_ context.Context, w http.ResponseWriter, _ *http.Request, vars map[string]string) error {
	x, err := a.execs.get(vars["id"])
	if err != nil {
		return err
	}
	return httputils.WriteJSON(w, http.StatusOK, x.inspect())
}

func (a *containerAPI) execResize(ctx context.Context, _ http.ResponseWriter, r *http.Request, vars map[string]string) error {
	rows, columns, err := terminalSize(r)
	if err != nil {
		return err
	}
	x, err := a.execs.get(vars["id"])
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, resizeTimeout)
	defer cancel()
	select {
	case <-x.started:
	case <-ctx.Done():
		return cerrdefs.ErrConflict.WithMessage("exec command " + x.id + " has not started")
	}
	proc := x.process()
	if proc == nil {
		return invalid("exec process is not started")
	}
	return proc.Resize(rows, columns)
}

// terminalSize reads the size of a terminal.
func terminalSize(r *http.Request) (rows, columns uint16, err error) {
	if rows, err = parseSize(r, "h", "height"); err != nil {
		return 0, 0, err
	}
	columns, err = parseSize(r, "w", "width")
	return rows, columns, err
}

func parseSize(r *http.Request, key, what string) (uint16, error) {
	s := r.URL.Query().Get(key)
	n, err := strconv.ParseUint(s, 10, 16)
	if err != nil {
		return 0, invalid("invalid resize %s %q: want 0 to 65535", what, s)
	}
	return uint16(n), nil
}

// execStart starts a command. Unless the client detaches at once, the connection carries
// the command's streams until it ends.
func (a *containerAPI) execStart(ctx context.Context, w http.ResponseWriter, r *http.Request, vars map[string]string) error {
	var req container.ExecStartRequest
	if err := httputils.ReadJSON(r, &req); err != nil {
		return err
	}
	x, err := a.execs.get(vars["id"])
	if err != nil {
		return err
	}
	c, err := a.findRunning(x.container)
	if err != nil {
		return err
	}
	if err := x.claim(); err != nil {
		return err
	}
	cfg := x.config(req)
	if req.Detach {
		cfg.Stdin, cfg.Stdout, cfg.Stderr = false, false, false
		proc, err := a.launch(ctx, c, x, cfg)
		if err != nil {
			return invalid("%w", err)
		}
		a.watch(c, x, proc, nil, nil)
		w.WriteHeader(http.StatusOK)
		return nil
	}
	conn, err := hijack(ctx, w, r, !req.Tty)
	if err != nil {
		x.failed(exitCannotStart)
		return err
	}
	a.execs.spawn(func() { a.serveExec(c, x, cfg, conn, !req.Tty) })
	return nil
}

// Exit codes of commands without a known one.
const (
	exitCannotStart = 126 // as in a shell
	exitUnknown     = 128
)

// launch starts the command of an exec that the caller has claimed.
func (a *containerAPI) launch(ctx context.Context, c model.Container, x *execution, cfg model.ExecConfig) (model.ExecProcess, error) {
	a.publishExec(c, events.ActionExecStart, x, nil)
	proc, err := a.backend.ContainerExec(ctx, c.ID, cfg)
	if err == nil {
		x.run(proc)
		return proc, nil
	}
	code := exitCannotStart
	if e, ok := errors.AsType[interface {
		error
		ExitCode() int
	}](err); ok {
		code = max(code, e.ExitCode())
	}
	x.failed(code)
	return nil, fmt.Errorf("exec failed: %w", err)
}

// publishExec publishes an event of an exec. As in Docker, the actions of its creation
// and start contain the command.
func (a *containerAPI) publishExec(c model.Container, action events.Action, x *execution, attributes map[string]string) {
	if action == events.ActionExecCreate || action == events.ActionExecStart {
		action += events.Action(": " + strings.Join(x.req.Cmd, " "))
	}
	all := map[string]string{"execID": x.id}
	maps.Copy(all, attributes)
	a.events.Publish(model.ContainerEvent(c, action, all))
}
