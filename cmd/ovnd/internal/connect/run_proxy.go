package connect

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"time"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

// RunWithProxy runs a command as an ordinary process, with the variables of a proxy that lasts as long
// as the command. It is the [Starter] of a guest without sandboxes.
func RunWithProxy(ctx context.Context, c *cli.CLI, api *ovnd.Client, f *RunFlags, job *Job) (code int, err error) {
	if job.Attach.Egress != nil && c.Small {
		return cli.ExitOwnFailure, cli.NeedsFullProgram("--egress")
	}
	if job.Attach.Egress != nil {
		return cli.ExitOwnFailure, ErrEgressWithoutSandbox
	}
	req := types.ProxyRequest{Listen: "127.0.0.1:0", Upstream: callersProxies()}
	named := job.Attach.Name != "" || job.Attach.Hostname != ""
	for _, n := range job.Attach.Networks {
		if !job.Attach.DefaultNetworks {
			req.Networks = append(req.Networks, n.Target)
		}
		named = named || n.IP.IsValid() || len(n.Aliases) > 0
	}
	if named && c.Small {
		return cli.ExitOwnFailure, cli.NeedsFullProgram(`"ovnd expose NAME:PORT LOCAL" gives a port a name. A name or address for the command`)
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
		reporter, stopReports, err := listeners.Report(func() ([]listeners.Socket, error) { return listeners.Below(os.Getpid()) })
		if err != nil {
			return cli.ExitOwnFailure, fmt.Errorf("--replace: %w", err)
		}
		defer stopReports()
		job.Replace.Reporter = reporter
		stop, err := ReplaceService(ctx, c, api, job.Replace)
		if err != nil {
			return cli.ExitOwnFailure, err
		}
		defer stop()
	}
	cmd := exec.Command(job.Args[0], job.Args[1:]...)
	cmd.Env = slices.Concat(os.Environ(), job.ServiceEnv, WithCallersNoProxy(proxy.Env), job.Env)
	cmd.Dir = f.Workdir
	cmd.Stdin, cmd.Stdout, cmd.Stderr = c.In, cli.Underlying(c.Out), cli.Underlying(c.Err)
	code, err = RunProcess(cmd, cli.TerminalFile(c.In) != nil)
	if code > 0 && code < cli.ExitOwnFailure {
		fmt.Fprintln(c.Err, proxyHint)
	}
	return code, err
}

// proxyHint follows a failed command, whose own message says only that a name is unknown.
const proxyHint = `ovnd: on this machine only programs that use HTTP_PROXY or ALL_PROXY find services by name. For others, such as database clients, ` +
	`run "ovnd forward SERVICE:PORT" and connect to localhost.`

// ReplaceService takes a service's place until stop is called.
func ReplaceService(ctx context.Context, c *cli.CLI, api *ovnd.Client, req types.ReplaceRequest) (stop func(), err error) {
	s, err := api.OpenReplace(ctx, req)
	if err != nil {
		return nil, err
	}
	fmt.Fprintf(c.Err, "ovnd: connections to service %s reach this command until it ends. The tasks keep the ports on which the command does not listen.\n", req.Service)
	return watchSession(ctx, c, s, "the command no longer replaces service "+req.Service), nil
}

// exitGrace delays the warning about a lost session. The node ends a sandbox's session when the
// command ends, and may notice that before this process does.
const exitGrace = 500 * time.Millisecond

// lastNoticesTimeout limits the wait for the notices that are under way when the command ends.
const lastNoticesTimeout = 2 * time.Second

// watchSession prints a session's notices, and a warning that begins with lost if the node ends it.
// stop closes the session.
func watchSession(ctx context.Context, c *cli.CLI, s *ovnd.Session, lost string) (stop func()) {
	stopped, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		err := s.Wait(ctx, func(text string) { fmt.Fprintln(c.Err, "ovnd:", text) })
		if err == nil {
			return
		}
		select {
		case <-time.After(exitGrace):
			fmt.Fprintf(c.Err, "ovnd: WARNING: %s: %v\n", lost, err)
		case <-stopped:
		case <-ctx.Done():
		}
	}()
	return func() {
		close(stopped)
		_ = s.Finish() // it fails if the session has ended
		select {
		case <-done:
		case <-time.After(lastNoticesTimeout):
		}
		_ = s.Close() // nothing was written to it
		<-done
	}
}
