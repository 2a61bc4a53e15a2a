package status

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// healthTimeout is shorter than the timeout of the images' health check, so that its log has the reason.
const healthTimeout = 4 * time.Second

// NewHealthCommand returns `health`.
func NewHealthCommand(c *cli.CLI) *cobra.Command {
	var live, started bool
	cmd := &cobra.Command{
		Use:   "health [OPTIONS]",
		Short: "Say whether the node or sidecar is ready, for a health check",
		Long: `Run the check of the probe /readyz, without a shell or an open port. Print "ok"
and exit with 0, or print the reason and exit with 1.

A sidecar is ready while its applications take traffic. It stays ready without
a manager, so that a platform does not replace all sidecars when the managers
are down. "ovnd status --wait" does fail without a manager.`,
		Example: `  ovnd health
  ovnd health --live`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			health, err := askHealth(cmd.Context(), c)
			if err != nil {
				return err
			}
			reason := health.NotReady
			if live {
				reason = health.NotLive
			} else if started {
				reason = health.NotStarted
			}
			if reason != "" {
				return errors.New(reason)
			}
			fmt.Fprintln(c.Out, "ok")
			return nil
		},
	}
	cmd.Flags().BoolVar(&live, "live", false, "Check like /livez: fail only if a restart would help")
	cmd.Flags().BoolVar(&started, "started", false, "Check like /startupz: succeed when the application can start")
	cmd.MarkFlagsMutuallyExclusive("live", "started")
	return cmd
}

func askHealth(ctx context.Context, c *cli.CLI) (types.Health, error) {
	api, err := c.API()
	if err != nil {
		return types.Health{}, err
	}
	defer api.Close()
	ctx, cancel := context.WithTimeout(ctx, healthTimeout)
	defer cancel()
	s, err := api.Status(ctx)
	switch {
	case errors.Is(err, ovnd.ErrNoNode) && isStarting(c):
		return types.Health{NotStarted: "starting", NotReady: "starting"}, nil
	case err != nil:
		return types.Health{}, err
	case s.Health == nil:
		return types.Health{}, errors.New("the node has not reported its health")
	}
	return *s.Health, nil
}

// isStarting reports whether a process has the state directory, and has not opened its socket yet.
func isStarting(c *cli.CLI) bool {
	paths, err := c.Paths()
	_, running := paths.Running()
	return err == nil && running && !c.HostGiven() && paths.LostRuntimeDir() == ""
}
