package access

import (
	"context"
	"errors"
	"fmt"
	"slices"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/sandbox"
)

// start runs the job in a sandbox, or with a proxy on a guest that has no sandboxes.
func (f *runFlags) start(ctx context.Context, c *cli.CLI, api *ovnd.Client, job *runJob) (code int, err error) {
	if len(job.attach.Networks) == 0 {
		s, err := api.Status(ctx)
		switch {
		case err != nil || s.Guest == nil: // maybe a `docker run`
			return cli.ExitOwnFailure, fmt.Errorf("%w. For a container image: ovnd container run", errNoNetwork)
		case cli.AccessEnded(s):
			return cli.ExitOwnFailure, cli.EndedError(s)
		}
		if err := f.connect(&job.attach, existingNetworks(ctx, api, s.Guest.Networks)); err != nil {
			return cli.ExitOwnFailure, err
		}
	}
	answer, err := api.Attach(ctx, job.attach)
	switch {
	case err == nil:
		c.Warn(answer.Warnings)
		return f.runInSandbox(ctx, c, api, job, answer.Spec)
	case errors.Is(err, ovnd.ErrNoNode):
		return cli.ExitOwnFailure, err
	}
	if s, wrong := api.Status(ctx); wrong == nil && !s.TUN.Sandboxes {
		if s.Guest != nil || f.replace != "" {
			return f.runWithProxy(ctx, c, api, job)
		}
	}
	return cli.ExitOwnFailure, err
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

func (f *runFlags) runInSandbox(ctx context.Context, c *cli.CLI, api *ovnd.Client, job *runJob, spec sandbox.Spec) (code int, err error) {
	defer func() {
		if err != nil && code == cli.ExitOwnFailure {
			release(ctx, api, spec)
		}
	}()
	if f.replace != "" {
		job.replace.Sandbox = spec.ID
		stop, err := replaceService(ctx, c, api, job.replace)
		if err != nil {
			return cli.ExitOwnFailure, err
		}
		defer stop()
	}
	return sandbox.Run(ctx, spec, sandbox.Command{Args: job.args, Env: slices.Concat(job.serviceEnv, job.env), Dir: f.workdir})
}

// A TestCommand is the command of `ovnd test`, with its addresses.
type TestCommand struct {
	c       *cli.CLI
	job     runJob
	sandbox *sandbox.Spec // nil: the machine allows no namespaces
}

// AttachTest gets the addresses for the command of `ovnd test`, on networks of the node of c. The node keeps them
// until it ends.
func AttachTest(ctx context.Context, c *cli.CLI, networks []string) (*TestCommand, error) {
	api, err := c.API()
	if err != nil {
		return nil, err
	}
	defer api.Close()
	t := &TestCommand{c: c}
	status, err := api.Status(ctx)
	if err == nil {
		err = new(runFlags).connect(&t.job.attach, networks)
	}
	if err != nil {
		return nil, err
	}
	if status.TUN.NoContainers != "" {
		fmt.Fprintf(c.Err, "WARNING: this machine allows no namespaces (%s). The command has no name and reaches services through a proxy, and published ports are ports of 127.0.0.1 of the machine.\n", status.TUN.NoContainers)
		return t, nil
	}
	t.job.attach.Name = model.TestCommand
	answer, err := api.Attach(ctx, t.job.attach)
	c.Warn(answer.Warnings)
	t.sandbox = &answer.Spec
	return t, err
}

// Run runs the command with more variables. Without namespaces it is an ordinary process with a proxy. The results
// are those of `ovnd run`.
func (t *TestCommand) Run(ctx context.Context, env, args []string) (code int, err error) {
	api, err := t.c.API()
	if err != nil {
		return cli.ExitOwnFailure, err
	}
	defer api.Close()
	t.job.args, t.job.env = args, env
	if t.sandbox == nil {
		return new(runFlags).runWithProxy(ctx, t.c, api, &t.job)
	}
	return new(runFlags).runInSandbox(ctx, t.c, api, &t.job, *t.sandbox)
}
