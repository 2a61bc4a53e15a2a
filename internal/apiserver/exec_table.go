package apiserver

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"

	"github.com/ovnd/ovnd/internal/model"
)

const (
	// maxExecs bounds the remembered commands, including running ones.
	maxExecs = 1024
	// execKept is how long to remember a command that has ended, for its exit code, or
	// that was never started.
	execKept = 5 * time.Minute
)

// execs is the table of commands that clients have started in containers.
type execs struct {
	// ctx ends when the server must end its streams.
	ctx     context.Context
	streams sync.WaitGroup // goroutines that serve clients; they end with ctx

	mu     sync.Mutex
	byID   map[string]*execution
	closed bool
}

// An execution is one command in the table.
type execution struct {
	id         string
	container  string // its ID
	req        container.ExecCreateRequest
	detachKeys []byte
	started    chan struct{} // closed when the command runs or could not be started
	ended      chan struct{} // closed when it has ended

	mu      sync.Mutex
	claimed bool
	proc    model.ExecProcess // nil until it runs
	exit    *int              // set when it has ended
	idle    time.Time         // since when it does not run
}

func newExecs(ctx context.Context) *execs {
	return &execs{ctx: ctx, byID: map[string]*execution{}}
}

func newExecution(containerID string, req container.ExecCreateRequest, detachKeys []byte) *execution {
	var id [32]byte
	_, _ = rand.Read(id[:]) // never returns an error
	return &execution{
		id: hex.EncodeToString(id[:]), container: containerID, req: req, detachKeys: detachKeys,
		started: make(chan struct{}), ended: make(chan struct{}), idle: time.Now(),
	}
}

// spawn runs f, which must end with ctx, in a goroutine that wait waits for.
func (e *execs) spawn(f func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.closed {
		go f() // the server is stopping: f ends at once
		return
	}
	e.streams.Go(f)
}

// wait waits until ctx has ended and all goroutines of spawn have returned.
func (e *execs) wait() {
	<-e.ctx.Done()
	e.mu.Lock()
	e.closed = true
	e.mu.Unlock()
	e.streams.Wait()
}

// add adds a command and removes expired ones.
func (e *execs) add(x *execution) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	var oldest *execution
	var oldestSince time.Time
	for id, other := range e.byID {
		since, ok := other.idleSince()
		switch {
		case !ok:
		case time.Since(since) > execKept:
			delete(e.byID, id)
		case oldest == nil || since.Before(oldestSince):
			oldest, oldestSince = other, since
		}
	}
	if len(e.byID) >= maxExecs {
		if oldest == nil {
			return cerrdefs.ErrUnavailable.WithMessage(fmt.Sprintf("%d exec commands are running: end some of them", maxExecs))
		}
		delete(e.byID, oldest.id)
	}
	e.byID[x.id] = x
	return nil
}

func (e *execs) get(id string) (*execution, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if x := e.byID[id]; x != nil {
		return x, nil
	}
	return nil, cerrdefs.ErrNotFound.WithMessage("No such exec instance: " + id)
}

// running returns the IDs of the running commands in a container.
func (e *execs) running(containerID string) []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	var ids []string
	for id, x := range e.byID {
		if _, idle := x.idleSince(); x.container == containerID && !idle {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// idleSince returns when the command ended or, if it was never started, was created. ok
// is false while it runs.
func (x *execution) idleSince() (since time.Time, ok bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.idle, !x.claimed || x.exit != nil
}

// claim reserves the start of the command for the caller. It fails if another request
// has started it.
func (x *execution) claim() error {
	x.mu.Lock()
	defer x.mu.Unlock()
	switch {
	case x.exit != nil:
		return cerrdefs.ErrConflict.WithMessage("exec command " + x.id + " has already run")
	case x.claimed:
		return cerrdefs.ErrConflict.WithMessage("exec command " + x.id + " is already running")
	}
	x.claimed = true
	return nil
}

// config returns the command in the backend's form.
func (x *execution) config(req container.ExecStartRequest) model.ExecConfig {
	cfg := model.ExecConfig{
		Args: x.req.Cmd, Env: x.req.Env, Dir: x.req.WorkingDir, TTY: x.req.Tty, User: x.req.User,
		Stdin: x.req.AttachStdin, Stdout: x.req.AttachStdout, Stderr: x.req.AttachStderr,
	}
	if !cfg.TTY {
		return cfg
	}
	cfg.Env = append([]string{"TERM=xterm"}, cfg.Env...)
	size := x.req.ConsoleSize
	if req.ConsoleSize != nil {
		size = req.ConsoleSize
	}
	if size != nil {
		cfg.Rows, cfg.Columns = uint16(min(size[0], math.MaxUint16)), uint16(min(size[1], math.MaxUint16))
	}
	return cfg
}

// run records that the command runs.
func (x *execution) run(proc model.ExecProcess) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.proc = proc
	close(x.started)
}

// failed records that the command could not be started.
func (x *execution) failed(code int) {
	x.end(code)
	close(x.started)
}

// end records that the command has ended. It is called once.
func (x *execution) end(code int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.exit, x.idle = &code, time.Now()
	close(x.ended)
}

// process returns the command, nil if it was never started.
func (x *execution) process() model.ExecProcess {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.proc
}

func (x *execution) inspect() container.ExecInspectResponse {
	x.mu.Lock()
	defer x.mu.Unlock()
	resp := container.ExecInspectResponse{
		ID: x.id, ContainerID: x.container, Running: x.claimed && x.exit == nil, ExitCode: x.exit,
		ProcessConfig: &container.ExecProcessConfig{
			Tty: x.req.Tty, Entrypoint: x.req.Cmd[0], Arguments: append([]string{}, x.req.Cmd[1:]...),
			Privileged: &x.req.Privileged, User: x.req.User,
		},
		OpenStdin: x.req.AttachStdin, OpenStdout: x.req.AttachStdout, OpenStderr: x.req.AttachStderr,
		CanRemove: x.exit != nil, DetachKeys: x.detachKeys,
	}
	if x.proc != nil {
		resp.Pid = x.proc.PID()
	}
	return resp
}
