package status

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/moby/moby/api/types/swarm"
	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/backoff"
)

const (
	// defaultWait is the duration of `status --wait` without a value.
	defaultWait = 30 * time.Second
	// waitInterval is the time between two requests.
	waitInterval = 50 * time.Millisecond
)

// A waitFlag is `status --wait`, for the health checks of containers. Zero: not given.
type waitFlag time.Duration

func (f *waitFlag) add(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.DurationVar((*time.Duration)(f), "wait", 0, "Wait until the node is ready, and fail after this time (--wait is --wait=30s)")
	flags.Lookup("wait").NoOptDefVal = defaultWait.String()
}

// status returns the node's status, once the node is ready if the flag is given.
func (f waitFlag) status(ctx context.Context, c *cli.CLI) (types.Status, error) {
	api, err := c.API()
	if err != nil {
		return types.Status{}, err
	}
	if f <= 0 {
		return api.Status(ctx)
	}
	within, cancel := context.WithTimeout(ctx, time.Duration(f))
	defer cancel()
	var last error // why the node was not ready when it was asked last
	for {
		s, err := api.Status(within)
		if errors.Is(err, ovnd.ErrNoNode) && !c.HostGiven() {
			if next, err := c.API(); err == nil { // a CI job's node may have got its own directory meanwhile
				api = next
			}
		}
		if err == nil {
			err = unready(s)
		}
		if err == nil {
			return s, nil
		}
		if last == nil || within.Err() == nil {
			last = err
		}
		if !backoff.Sleep(within, waitInterval) {
			if ctx.Err() != nil {
				return s, ctx.Err()
			}
			return s, fmt.Errorf("the node is not ready after %s: %w", time.Duration(f), last)
		}
	}
}

// unready returns why a node is not a working member of its swarm, or nil if it is one.
func unready(s types.Status) error {
	warning, unhealthy := cli.FirstError(s)
	switch {
	case s.Error != "":
		return errors.New(s.Error)
	case unhealthy:
		return errors.New(warning.String())
	case s.State != string(swarm.LocalNodeStateActive):
		return fmt.Errorf("its swarm is %s", s.State)
	case s.Limits != nil && s.Limits.MaxMemory > 0 && s.Limits.Memory >= s.Limits.MaxMemory:
		return errors.New(`it has reached its memory limit, and refuses new connections: give it more memory. On a member of the swarm, you can also use fewer workers with "ovnd up --workers N"`)
	case s.Role == "":
		return errors.New("it does not know its role in the swarm yet")
	}
	return nil
}
