package sandboxed

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/connect"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
)

// Start is the [connect.Starter] that runs a job in a sandbox, or with a proxy on a guest that has no sandboxes.
func Start(ctx context.Context, c *cli.CLI, api *ovnd.Client, f *connect.RunFlags, job *connect.Job) (code int, err error) {
	if len(job.Attach.Networks) == 0 {
		if err := useDefaultNetworks(ctx, api, f, job); err != nil {
			return cli.ExitOwnFailure, err
		}
	}
	answer, err := api.Attach(ctx, job.Attach)
	switch {
	case err == nil:
		c.Warn(answer.Warnings)
		began := time.Now()
		code, err = runInSandbox(ctx, c, api, f, job, answer.Spec)
		if f.Egress.Value().Audited && err == nil {
			printJobAudit(ctx, c.Err, api, job, answer.Spec.Name, began)
		}
		return code, err
	case errors.Is(err, ovnd.ErrNoNode):
		return cli.ExitOwnFailure, err
	}
	if s, wrong := api.Status(ctx); wrong == nil && !s.TUN.Sandboxes {
		if s.Guest != nil || job.Replace.Service != "" || job.Attach.Egress != nil {
			return connect.RunWithProxy(ctx, c, api, f, job)
		}
	}
	return cli.ExitOwnFailure, err
}

// useDefaultNetworks completes a job that names no network. A guest uses all of its own. Elsewhere only --egress
// does without any.
func useDefaultNetworks(ctx context.Context, api *ovnd.Client, f *connect.RunFlags, job *connect.Job) error {
	s, err := api.Status(ctx)
	isGuest, needsNetwork := err == nil && s.Guest != nil, f.IP != "" || len(f.Aliases) > 0
	switch {
	case !isGuest && job.Attach.Egress != nil && !needsNetwork:
		return nil
	case !isGuest: // maybe a `docker run`
		return fmt.Errorf("%w. For a container image: ovnd container run", connect.ErrNoNetwork)
	case cli.AccessEnded(s):
		return cli.EndedError(s)
	}
	job.Attach.DefaultNetworks = true
	return f.Connect(&job.Attach, existingNetworks(ctx, api, s.Guest.Networks))
}

// existingNetworks returns a guest's networks without those that were removed. If none is left it
// returns all, so that the node says why they fail.
func existingNetworks(ctx context.Context, api *ovnd.Client, invited []string) []string {
	names := slices.DeleteFunc(slices.Clone(invited), func(name string) bool {
		_, err := api.Services(ctx, []string{name})
		return err != nil
	})
	if len(names) == 0 {
		return invited
	}
	return names
}

func runInSandbox(ctx context.Context, c *cli.CLI, api *ovnd.Client, f *connect.RunFlags, job *connect.Job, spec sandbox.Spec) (code int, err error) {
	defer func() {
		if err != nil && code == cli.ExitOwnFailure {
			release(ctx, api, spec)
		}
	}()
	if job.Replace.Service != "" {
		job.Replace.Sandbox = spec.ID
		stop, err := connect.ReplaceService(ctx, c, api, job.Replace)
		if err != nil {
			return cli.ExitOwnFailure, err
		}
		defer stop()
	}
	if job.Attach.Egress != nil {
		watch, err := watchUnlisted(ctx, c.Err, api, spec.ID, f.Egress.Value().Audited)
		if err != nil {
			return cli.ExitOwnFailure, err
		}
		defer func() { job.Unlisted = watch.stop() }()
	}
	return sandbox.Run(ctx, confine(spec, f.Egress.Value(), job.Env), sandbox.Command{Args: job.Args, Env: slices.Concat(job.ServiceEnv, job.Env), Dir: f.Workdir})
}

// A TestCommand is the command of `ovnd test`, with its addresses.
type TestCommand struct {
	c       *cli.CLI
	flags   connect.RunFlags
	job     connect.Job
	sandbox *sandbox.Spec // nil: the machine allows no namespaces
}

const withoutSandbox = "The command has no name and reaches services through a proxy, and published ports are ports of 127.0.0.1 of the machine."

// AttachTest gets the addresses for the command of `ovnd test`, on networks of the node of c. The node keeps them
// until it ends. podNetwork is the node's [model.TestRun.PodNetwork].
func AttachTest(ctx context.Context, c *cli.CLI, networks []string, egress connect.EgressFlag, podNetwork bool) (*TestCommand, error) {
	api, err := c.API()
	if err != nil {
		return nil, err
	}
	defer api.Close()
	t := &TestCommand{c: c, flags: connect.RunFlags{Egress: egress}}
	t.job.Attach.Egress = egress.Text()
	status, err := api.Status(ctx)
	if err == nil {
		err = t.flags.Connect(&t.job.Attach, networks)
	}
	if err != nil {
		return nil, err
	}
	c.TellSharedPIDs(status)
	if !status.TUN.Sandboxes && status.TUN.NoContainers != "" {
		if egress.Text() != nil {
			return nil, connect.ErrEgressWithoutSandbox
		}
		fmt.Fprintf(c.Err, "WARNING: container images cannot run: %s.\n%s\n", status.TUN.NoContainers, withoutSandbox)
		return t, nil
	}
	if !status.TUN.Sandboxes && status.TUN.SharedPIDs && podNetwork {
		fmt.Fprintln(c.Err, withoutSandbox, "With OVND_SHARED_PIDS=true the command gets a network namespace, and no longer reaches the pod's localhost.")
		return t, nil
	}
	t.job.Attach.Name = model.TestCommand
	answer, err := api.Attach(ctx, t.job.Attach)
	c.Warn(answer.Warnings)
	t.sandbox = &answer.Spec
	return t, err
}

// Run runs the command with more variables. It keeps the machine's proxies, except for the names of the swarm. Without
// namespaces it is an ordinary process with a proxy. The results are those of `ovnd run`.
func (t *TestCommand) Run(ctx context.Context, env, names, args []string) (code int, err error) {
	api, err := t.c.API()
	if err != nil {
		return cli.ExitOwnFailure, err
	}
	defer api.Close()
	t.job.Args, t.job.Env = args, env
	if t.sandbox == nil {
		return connect.RunWithProxy(ctx, t.c, api, &t.flags, &t.job)
	}
	t.job.Env = slices.Concat(machineProxies(t.c.Err, t.sandbox, t.flags.Egress.Value(), names), env)
	return runInSandbox(ctx, t.c, api, &t.flags, &t.job, *t.sandbox)
}

// KeepSockets lets a command with a list of allowed hosts reach the node's API and the machine's other sockets.
func (t *TestCommand) KeepSockets() {
	if t.sandbox != nil {
		t.sandbox.Private = nil
	}
}

// Unlisted returns the entries that the --egress of a command that has run has lacked.
func (t *TestCommand) Unlisted() []string { return t.job.Unlisted }
