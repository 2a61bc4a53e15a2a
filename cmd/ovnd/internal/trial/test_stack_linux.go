package trial

import (
	"context"
	"io"
	"time"

	"github.com/moby/moby/api/types/network"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/compose"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/stack"
)

const (
	// testStack is the name of the stack, and defaultTestNetwork that of the command's network if the files have none.
	testStack          = "test"
	defaultTestNetwork = testStack + "_default"
	// testMonitor is how long a task without a health check has to run before it is ready. A program that fails at
	// once has been reported by then: managers record the states of tasks every 100 ms.
	testMonitor = 150 * time.Millisecond
)

// readFiles reads the Compose files, before anything is started.
func (r *testRun) readFiles(ctx context.Context) error {
	r.stack = &compose.Stack{Name: testStack}
	if len(r.flags.files) > 0 {
		project, err := compose.Load(ctx, compose.Options{
			Files: r.flags.files, Stdin: r.c.In, Profiles: r.flags.profiles, Dialect: compose.Compose, Warn: r.c.Warn,
		})
		if err != nil {
			return err
		}
		if r.stack, err = project.Stack(testStack); err != nil {
			return err
		}
	}
	if len(r.stack.Networks) == 0 {
		r.stack.Networks = []network.CreateRequest{{Name: defaultTestNetwork, Driver: "overlay", Attachable: true}}
	}
	return nil
}

// deploy returns the stack's networks when all its services are ready.
func (r *testRun) deploy(ctx context.Context) (networks []string, err error) {
	for _, n := range r.stack.Networks {
		networks = append(networks, n.Name)
	}
	return networks, stack.Deploy(ctx, r.stack, stack.Options{
		CLI: r.manager, Docker: r.docker, Out: io.Discard, Progress: r.c.Err,
		ResolveImage: stack.ResolveNever, Wait: true, Timeout: r.flags.timeout, Monitor: testMonitor,
	})
}
