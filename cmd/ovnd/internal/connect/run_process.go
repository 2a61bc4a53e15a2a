package connect

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"syscall"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// RunProcess runs a command, passes signals on to it, and returns its exit status as a shell does. After
// SIGTERM, SIGHUP or SIGKILL its descendants end with it: sh and npm leave theirs behind.
func RunProcess(cmd *exec.Cmd, onTerminal bool) (code int, err error) {
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, cli.StopSignals...)
	defer signal.Stop(signals)
	tree, err := newProcessTree(cmd)
	if err != nil {
		return cli.ExitOwnFailure, err
	}
	defer tree.finish()
	switch err := cmd.Start(); {
	case errors.Is(err, exec.ErrNotFound), errors.Is(err, fs.ErrNotExist):
		return cli.ExitNotFound, err
	case err != nil:
		return cli.ExitNotExecutable, err
	}
	tree.started(cmd.Process)
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	for {
		select {
		case s := <-signals:
			if s != os.Interrupt || !onTerminal { // a terminal sends Ctrl-C to the command too
				tree.signal(cmd.Process, s)
			}
		case err := <-ended:
			if cmd.ProcessState == nil {
				return cli.ExitOwnFailure, err
			}
			if status, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); ok && status.Signaled() {
				return 128 + int(status.Signal()), nil
			}
			return cmd.ProcessState.ExitCode(), nil
		}
	}
}
