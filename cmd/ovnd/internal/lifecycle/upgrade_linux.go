package lifecycle

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// NewUpgradeCommand returns `upgrade`.
func NewUpgradeCommand(c *cli.CLI) *cobra.Command {
	return &cobra.Command{
		Use:   "upgrade",
		Short: "Replace the running node by this version and keep its tasks running",
		Long: `Replace the running node by this program, with the same options. Tasks and commands
of "ovnd run" go on. Their connections to each other and to services pause for
about a second. Connections to the outside, and those through proxies and published
ports, end. If this version does not start, the previous one does again.

Upgrade one node after the other, managers last. On a guest, commands and connections
end, and containers with a restart policy start again.`,
		Example: `  go install ./cmd/ovnd && ovnd upgrade`,
		Args:    cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return upgrade(cmd.Context(), c)
		},
	}
}

func upgrade(ctx context.Context, c *cli.CLI) error {
	paths, err := c.Paths()
	if err != nil {
		return err
	}
	if s, err := background.Status(ctx, paths); err == nil && s.Guest != nil && !hasGuest(paths) {
		return fmt.Errorf("an ephemeral guest cannot come back as itself: run \"%[1]s down\", and \"%[1]s up --join TOKEN\" with this version", c.Program())
	}
	before, err := background.Upgrade(ctx, paths)
	if errors.Is(err, background.ErrNotRunning) {
		return fmt.Errorf("%w in %s: \"%s up\" starts this version", err, paths.StateDir, c.Program())
	}
	if err != nil {
		return err
	}
	after, err := background.Status(ctx, paths)
	if err != nil {
		return err
	}
	if after.Guest != nil {
		fmt.Fprintf(c.Out, "The guest runs version %s now, after %s. Its commands and connections have ended.\n", after.Version, before.Version)
	} else {
		fmt.Fprintf(c.Out, "The node runs version %s now, after %s. Its tasks go on.\n", after.Version, before.Version)
	}
	if after.Error != "" { // for example, the swarm is locked
		fmt.Fprintf(c.Err, "WARNING: %s\n", cli.InOwnName(after.Error))
	}
	if other := background.OtherProgram(after.PID); other != "" {
		fmt.Fprintf(c.Err, "WARNING: systemd has started another program than this one, %s. Install this version there, or run \"%s enable\", then upgrade again.\n", other, c.Program())
	}
	return nil
}
