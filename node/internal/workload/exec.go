package workload

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/internal/images"
)

// An execution is an additional command in a sandbox, as of `docker exec`. It
// implements model.ExecProcess.
type execution struct {
	process *sandbox.Process

	// The node's ends of the command's standard streams.
	stdin          io.WriteCloser // nil: /dev/null
	stdout, stderr io.Reader
	terminal       *os.File // the master of its pty; nil: it has none
	ours           []*os.File
	once           sync.Once
}

// ContainerExec implements apiserver.ContainerBackend.
func (b Backend) ContainerExec(ctx context.Context, id string, e model.ExecConfig) (model.ExecProcess, error) {
	t, err := b.running(ctx, id)
	if err != nil {
		return nil, err
	}
	x := &execution{}
	spec := sandbox.Exec{Args: e.Args, Env: e.Env, Dir: e.Dir, TTY: e.TTY, User: e.User}
	if e.TTY {
		err = x.openTerminal(t.terminalPID(), &spec, e)
	} else {
		err = x.openPipes(&spec, e)
	}
	if err == nil {
		x.process, err = t.initSession().Exec(ctx, spec)
	}
	closeCommandEnds(&spec)
	if err != nil {
		_ = x.Close() // nothing was written yet
		switch {
		case errors.Is(err, sandbox.ErrEnded):
			return nil, NotRunning(id)
		case errors.Is(err, sandbox.ErrDetached):
			return nil, cerrdefs.ErrUnavailable.WithMessage(err.Error())
		}
		return nil, err
	}
	return x, nil
}

// terminalPID returns the process in whose /dev/pts a task's terminals are, or 0 if it has
// the machine's files. Terminals of images never are in the machine's: their init may let all
// users open them.
func (t *Task) terminalPID() int {
	runsProgram := t.owner == ownerService && !images.RunsImage(t.spec)
	if t.owner == ownerCommand || runsProgram {
		return 0
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.proc.init.PID
}

// ConnectConsole gives the init of a restored task new streams for clients.
func (t *Task) ConnectConsole(console *sandbox.Console) error {
	return t.callInit(context.Background(), func(init *sandbox.Session) error { return init.Connect(*console) })
}

// Resize sets the size of the task's terminal.
func (t *Task) Resize(ctx context.Context, rows, columns uint16) error {
	return t.callInit(ctx, func(init *sandbox.Session) error { return init.Resize(rows, columns) })
}

// openTerminal creates a pseudo terminal for the command, in the /dev/pts of process pid.
func (x *execution) openTerminal(pid int, spec *sandbox.Exec, e model.ExecConfig) error {
	master, slave, err := openPTY(pid)
	if err != nil {
		return err
	}
	x.terminal, x.stdout, x.ours = master, terminalReader{master}, []*os.File{master}
	if e.Stdin {
		x.stdin = keptOpen{master}
	}
	spec.Stdin, spec.Stdout, spec.Stderr = slave, slave, slave
	if e.Rows == 0 || e.Columns == 0 {
		return nil
	}
	return setSize(master, e.Rows, e.Columns)
}

// openPipes creates a pipe for each stream that the client wants.
func (x *execution) openPipes(spec *sandbox.Exec, e model.ExecConfig) (err error) {
	if e.Stdin {
		var ours *os.File
		if spec.Stdin, ours, err = InputPipe(); err != nil {
			return err
		}
		x.stdin, x.ours = ours, append(x.ours, ours)
	}
	if e.Stdout {
		var ours *os.File
		if ours, spec.Stdout, err = OutputPipe(); err != nil {
			return err
		}
		x.stdout, x.ours = ours, append(x.ours, ours)
	}
	if e.Stderr {
		var ours *os.File
		if ours, spec.Stderr, err = OutputPipe(); err != nil {
			return err
		}
		x.stderr, x.ours = ours, append(x.ours, ours)
	}
	return nil
}

// closeCommandEnds closes this process's copies of the files that the command
// inherited.
func closeCommandEnds(spec *sandbox.Exec) {
	if spec.TTY {
		spec.Stdout, spec.Stderr = nil, nil // the same file
	}
	for _, f := range []*os.File{spec.Stdin, spec.Stdout, spec.Stderr} {
		if f != nil {
			_ = f.Close() // nothing was written to it here
		}
	}
}

// PID implements model.ExecProcess.
func (x *execution) PID() int { return x.process.PID() }

// Stdin implements model.ExecProcess.
func (x *execution) Stdin() io.WriteCloser { return x.stdin }

// Stdout implements model.ExecProcess.
func (x *execution) Stdout() io.Reader { return x.stdout }

// Stderr implements model.ExecProcess.
func (x *execution) Stderr() io.Reader { return x.stderr }

// Resize implements model.ExecProcess.
func (x *execution) Resize(rows, columns uint16) error {
	if x.terminal == nil {
		return cerrdefs.ErrInvalidArgument.WithMessage("the command has no terminal")
	}
	return setSize(x.terminal, rows, columns)
}

// Wait implements model.ExecProcess.
func (x *execution) Wait(ctx context.Context) (int, error) {
	status, err := x.process.Wait(ctx)
	if err != nil {
		return 0, fmt.Errorf("exec: %w", err)
	}
	return status.Code, nil
}

// Close implements model.ExecProcess.
func (x *execution) Close() error {
	var errs []error
	x.once.Do(func() {
		for _, f := range x.ours {
			if err := f.Close(); !errors.Is(err, os.ErrClosed) {
				errs = append(errs, err)
			}
		}
	})
	return errors.Join(errs...)
}

var _ model.ExecProcess = (*execution)(nil)
