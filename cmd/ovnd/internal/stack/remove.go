package stack

import (
	"context"
	"fmt"
	"time"

	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/rollout"
)

// AwaitRemoval waits until the tasks of a removed stack have ended. It only warns of tasks on nodes that are down,
// because such a node cannot report that they have ended.
func AwaitRemoval(ctx context.Context, c *cli.CLI, docker client.APIClient, name string) error {
	source := rollout.Source{Manager: docker, Services: ofStack(name), Tasks: ofStack(name)}
	for began := time.Now(); ; {
		seen, err := source.Look(ctx)
		if err != nil {
			return fmt.Errorf("wait for the tasks of stack %s: %w", name, err)
		}
		if stopping, lost := seen.Leftovers(); stopping == 0 {
			if lost > 0 {
				c.Warn([]string{fmt.Sprintf("stack %s: tasks on nodes that are down may run until those nodes return: %d", name, lost)})
			}
			return nil
		}
		if !rollout.Pause(ctx, time.Since(began)) {
			return context.Cause(ctx)
		}
	}
}
