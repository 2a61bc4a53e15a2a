package sandbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/internal/logs"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// DefaultOrphan is how long a task lives without a node.
const DefaultOrphan = 10 * time.Second

// startTimeout limits the wait for a task's shim. A shim that fails is noticed at once; a working shim takes many seconds on
// an overloaded machine.
const startTimeout = time.Minute

// A Child is a task's shim, for the process that started it.
type Child struct {
	PID int // on the host
	// Done is closed when the shim has ended. The Session has the command's exit status.
	Done <-chan struct{}
}

// Start creates a sandbox and returns when its shim runs. The shim connects to the
// node's Server, and starts the task when the server has attached it. The shim has its
// own session and does not depend on this process: neither its death nor its signals
// affect it. If ctx ends before the shim is ready, the shim is killed. c is a console for
// the command, or nil.
func Start(ctx context.Context, spec Spec, t Task, c *Console) (*Child, error) {
	if len(t.Args) == 0 {
		return nil, errors.New("no command given")
	}
	if err := protocol.PrepareSpec(&spec); err != nil {
		return nil, err
	}
	if err := CheckUlimits(t.Ulimits); err != nil {
		return nil, err
	}
	if spec.Bare {
		if len(t.Mounts)+len(t.Files) > 0 || spec.Resolver {
			return nil, errors.New("a task without namespaces cannot have its own host name, name resolution or mounts")
		}
	} else if err := checkDevices(&spec); err != nil {
		return nil, err
	}
	if t.Orphan <= 0 {
		t.Orphan = DefaultOrphan
	}
	if t.Dir == "" {
		t.Dir = "/"
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if t.Container != nil { // only its node's owner may decide that a container sees other processes
		return startTask(ctx, spec, t, c, !t.Container.Root.NoProc)
	}
	child, err := startTask(ctx, spec, t, c, !spec.Bare)
	if errors.Is(err, protocol.ErrNoProc) {
		child, err = startTask(ctx, spec, t, c, false)
	}
	return child, err
}

func startTask(ctx context.Context, spec Spec, t Task, with *Console, pidns bool) (*Child, error) {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = null.Close() }()
	lent, err := borrowMounts(&t)
	defer sys.CloseFDs(lent)
	if err != nil {
		return nil, err
	}
	cfg := protocol.Config{
		Spec: spec, Args: t.Args, Env: protocol.LastWins(slices.Concat([]string{"HOSTNAME=" + model.Hostname(&spec)}, t.Env)), Dir: t.Dir, PIDNS: pidns, Task: &t,
		Console: with != nil,
	}
	files := Command{Stdin: null, Stdout: null, Stderr: null}
	if with != nil {
		files = Command{Stdin: cmp.Or(with.Stdin, null), Stdout: cmp.Or(with.Stdout, null), Stderr: cmp.Or(with.Stderr, null)}
	}
	log, err := logs.OpenDir(t.Log)
	if err != nil {
		return nil, err
	}
	defer func() { _ = log.Close() }()
	proc, control, err := startShim(cfg, files, log)
	if err != nil {
		return nil, err
	}
	if len(lent) > 0 && control.Send(protocol.ControlMessage{Kind: protocol.ControlMounts}, lent...) != nil {
		_ = proc.Process.Kill() // awaitShim reports that
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		awaitExit(proc.Process.Pid)
		_ = proc.Wait() // the status says nothing: see Session
	}()
	if err := awaitShim(ctx, control, startTimeout); err != nil {
		_ = proc.Process.Kill()
		<-done
		return nil, err
	}
	return &Child{PID: proc.Process.Pid, Done: done}, nil
}

// awaitShim waits until the shim has set up its sandbox. The error is
// [os.ErrDeadlineExceeded] if that takes longer than timeout.
func awaitShim(ctx context.Context, control *protocol.Conn, timeout time.Duration) error {
	defer func() { _ = control.Close() }()
	stop := context.AfterFunc(ctx, func() { _ = control.Close() })
	defer stop()
	if err := control.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	var m protocol.ControlMessage
	if err := control.ReceiveInto(&m); err != nil {
		return errors.Join(ctx.Err(), fmt.Errorf("the sandbox's init did not start: %w", err))
	}
	switch m.Kind {
	case protocol.ControlReady:
		return nil
	case protocol.ControlNoProc:
		return protocol.ErrNoProc
	}
	return &protocol.ExitError{Code: m.Code, Err: protocol.ShimError{Text: m.Text, Errno: m.Errno}}
}

// A Console connects the node to the streams of a task's command, in addition to the
// log. Nil files are not connected. The caller still owns the files.
type Console struct {
	// Stdin is copied to the command's input. At its end the command's input is closed
	// if the task has StdinOnce.
	Stdin *os.File
	// Stdout and Stderr receive the output. A slow reader blocks the command; a closed
	// file does not. A terminal has no Stderr.
	Stdout, Stderr *os.File
}
