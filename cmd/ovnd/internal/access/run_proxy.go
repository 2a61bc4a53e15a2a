package access

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// runWithProxy runs a command as an ordinary process, with the variables of a proxy that lasts as long
// as the command. It is `run` on a guest without sandboxes.
func (f *runFlags) runWithProxy(ctx context.Context, c *cli.CLI, api *ovnd.Client, job *runJob) (code int, err error) {
	req := types.ProxyRequest{Listen: "127.0.0.1:0"}
	named := job.attach.Name != "" || job.attach.Hostname != ""
	for _, n := range job.attach.Networks {
		req.Networks = append(req.Networks, n.Target)
		named = named || n.IP.IsValid() || len(n.Aliases) > 0
	}
	if named {
		return cli.ExitOwnFailure, errors.New(`a name or address for the command needs Linux with TUN devices: here "ovnd expose NAME:PORT LOCAL" gives its port a name`)
	}
	proxy, err := api.OpenProxy(ctx, req)
	if err != nil {
		return cli.ExitOwnFailure, err
	}
	defer watchSession(ctx, c, proxy, "the command has lost its networks")()
	if f.replace != "" {
		stop, err := replaceService(ctx, c, api, types.ReplaceRequest{Service: f.replace})
		if err != nil {
			return cli.ExitOwnFailure, err
		}
		defer stop()
	}
	cmd := exec.Command(job.args[0], job.args[1:]...)
	cmd.Env = slices.Concat(os.Environ(), job.serviceEnv, proxy.Env, job.env)
	cmd.Dir = f.workdir
	cmd.Stdin, cmd.Stdout, cmd.Stderr = c.In, cli.Underlying(c.Out), c.Err
	return runProcess(cmd, cli.TerminalFile(c.In) != nil)
}

// runProcess runs a command, passes signals on to it, and returns its exit status as a shell does.
func runProcess(cmd *exec.Cmd, onTerminal bool) (code int, err error) {
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, cli.StopSignals...)
	defer signal.Stop(signals)
	switch err := cmd.Start(); {
	case errors.Is(err, exec.ErrNotFound), errors.Is(err, fs.ErrNotExist):
		return cli.ExitNotFound, err
	case err != nil:
		return cli.ExitNotExecutable, err
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	for {
		select {
		case s := <-signals:
			if s != os.Interrupt || !onTerminal { // a terminal sends Ctrl-C to the command too
				_ = cmd.Process.Signal(s) // it may have ended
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

// replaceService takes a service's place until stop is called.
func replaceService(ctx context.Context, c *cli.CLI, api *ovnd.Client, req types.ReplaceRequest) (stop func(), err error) {
	s, err := api.OpenReplace(ctx, req)
	if err != nil {
		return nil, err
	}
	fmt.Fprintf(c.Err, "ovnd: connections to service %s reach this command until it ends.\n", req.Service)
	return watchSession(ctx, c, s, "the command no longer replaces service "+req.Service), nil
}

// exitGrace delays the warning about a lost session. The node ends a sandbox's session when the
// command ends, and may notice that before this process does.
const exitGrace = 500 * time.Millisecond

// watchSession prints a session's notices, and a warning that begins with lost if the node ends it.
// stop closes the session.
func watchSession(ctx context.Context, c *cli.CLI, s *ovnd.Session, lost string) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		err := s.Wait(ctx, func(text string) { fmt.Fprintln(c.Err, "ovnd:", text) })
		if err == nil {
			return
		}
		select {
		case <-time.After(exitGrace):
			fmt.Fprintf(c.Err, "ovnd: WARNING: %s: %v\n", lost, err)
		case <-ctx.Done():
		}
	}()
	return func() {
		cancel()
		_ = s.Close() // nothing was written to it
		<-done
	}
}

// portableEnv returns a service's variables without those that name the container's programs,
// libraries and directories. It prints the names of those.
func portableEnv(c *cli.CLI, env []string) (kept []string) {
	var left []string
	for _, kv := range env {
		name, _, _ := strings.Cut(strings.ToUpper(kv), "=")
		if name == "PATH" || name == "HOME" || strings.HasPrefix(name, "LD_") || strings.HasPrefix(name, "DYLD_") {
			left = append(left, name)
		} else if strings.Contains(kv, "=") {
			kept = append(kept, kv)
		}
	}
	if len(left) > 0 {
		fmt.Fprintf(c.Err, "ovnd: leaving out the service's %q: they name files of its container. -e sets them.\n", left)
	}
	return kept
}
