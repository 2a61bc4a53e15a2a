package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
)

// NewUpgradeCommand returns `upgrade`.
func NewUpgradeCommand(c *cli.CLI) *cobra.Command {
	var noIPv6, noCheck bool
	cmd := &cobra.Command{
		Use:   "upgrade [OPTIONS]",
		Short: "Replace the running node by this version and keep its tasks running",
		Long: `Replace the running node by this program, with the same options. Tasks and
commands of "ovnd run" go on. Their connections to each other and to services
pause for about a second. Outbound connections end, and so do connections
through proxies and published ports. New clients of published ports wait.

The command first checks that this version can start with the node's options,
addresses and files, and otherwise leaves the node running. If the start fails
all the same, the previous version is started again.

Upgrade one node after the other, managers first. A leader hands the leadership
over to another manager. On a guest, commands and connections end, and containers
with a restart policy start again.

The running node, and on a manager all running nodes of its swarm, must have the
previous release or a later version.`,
		Example: `  go install ./cmd/ovnd && ovnd upgrade`,
		Args:    cli.NoArgs,
		PreRunE: startup.NeedLocal(c),
		RunE: func(cmd *cobra.Command, _ []string) error {
			paths, err := c.Paths()
			if err != nil {
				return err
			}
			if err := upgrade(cmd.Context(), c, paths, !noCheck); err != nil || !cmd.Flags().Changed(startup.NoIPv6Flag) {
				return err
			}
			return switchIPv6(cmd.Context(), c, paths, cli.Find(cmd.Root(), "up").Flags(), !noIPv6)
		},
	}
	startup.AddIPv6Flags(cmd.Flags(), &noIPv6)
	cmd.Flags().BoolVar(&noCheck, "no-check", false, "Stop the node without checking that this version can start")
	return cmd
}

// upgrade replaces the node.
func upgrade(ctx context.Context, c *cli.CLI, paths statedir.Paths, check bool) error {
	if s, err := background.Status(ctx, paths); err == nil { // Upgrade reports the error
		if err := checkUpgradable(ctx, c, paths, s, check); err != nil {
			return err
		}
	}
	var settings *startup.LiveSettings
	before, err := background.Upgrade(ctx, paths, check, func(s types.Status) {
		settings = startup.ReadLiveSettings(ctx, paths, s)
		if s.Role == "manager" && len(s.Managers) > 1 {
			handOver(ctx, c, paths)
		}
		saveFlows(ctx, paths)
	})
	if _, running := paths.Running(); running && settings != nil { // also the previous version, after a failure
		if err := settings.Apply(ctx, paths); err != nil {
			fmt.Fprintf(c.Err, "WARNING: the node may lack a setting of its last \"%s up\", so repeat that command: %s\n", c.Program(), cli.WithoutDaemon(err))
		}
	}
	if errors.Is(err, background.ErrNotRunning) {
		return fmt.Errorf("%w in %s: \"%s up\" starts this version", err, paths.StateDir, c.Program())
	}
	if errors.Is(err, background.ErrWouldNotStart) {
		return fmt.Errorf("%w\nCorrect that, and upgrade again. An option of the node's command line changes only with \"%s down\", which stops its tasks, and \"%[2]s up\"", err, c.Program())
	}
	if err != nil {
		return err
	}
	after, err := background.Status(ctx, paths)
	if errors.Is(err, context.DeadlineExceeded) { // it waits for an election
		after, err = background.Status(ctx, paths)
	}
	if err != nil {
		return fmt.Errorf("this version has started, but does not answer yet: see \"%s status\": %w", c.Program(), err)
	}
	if after.Guest != nil {
		fmt.Fprintf(c.Out, "The guest runs version %s now, after %s. Its commands and connections have ended.\n", after.Version, buildinfo.Number(before.Version))
	} else {
		fmt.Fprintf(c.Out, "The node runs version %s now, after %s. Its tasks go on.\n", after.Version, buildinfo.Number(before.Version))
	}
	if after.Error != "" { // for example, the swarm is locked
		fmt.Fprintf(c.Err, "WARNING: %s\n", cli.InOwnName(after.Error))
	}
	if other := background.OtherProgram(after.PID); other != "" {
		fmt.Fprintf(c.Err, "WARNING: systemd has started another program than this one, %s. Install this version there, or run \"%s enable\", then upgrade again.\n", other, c.Program())
	}
	return nil
}

// checkUpgradable returns why the running node, which has the status s, cannot be replaced by this version.
func checkUpgradable(ctx context.Context, c *cli.CLI, paths statedir.Paths, s types.Status, checkSwarm bool) error {
	switch refusal := cli.CheckNodeVersion(s.Version); {
	case s.Guest != nil && !startup.HasGuest(paths):
		return fmt.Errorf("an ephemeral guest cannot be upgraded, because it keeps no identity: run \"%[1]s down\", and \"%[1]s up --join TOKEN\" with this version", c.Program())
	case refusal != nil:
		return refusal
	case checkSwarm && s.Role == "manager" && !slices.ContainsFunc(s.Warnings, func(w types.Warning) bool { return w.Code == types.WarnNoManager }):
		if err := checkPeers(ctx, paths); err != nil {
			return fmt.Errorf("this manager was left running, because its swarm is not ready for this version:\n%w\n"+
				"A node that has just stopped counts until \"%s node ls\" shows it as Down", err, c.Program())
		}
	}
	return nil
}

// handOver makes another manager the leader, so that the swarm need not wait for an election.
func handOver(ctx context.Context, c *cli.CLI, paths statedir.Paths) {
	var res types.HandOverResponse
	api, err := client.New(paths.APIHost())
	if err == nil {
		defer api.Close()
		res, err = api.HandOver(ctx)
	}
	switch {
	case err != nil:
		fmt.Fprintf(c.Err, "WARNING: %v. The managers need about 10 s to elect a leader.\n", err)
	case res.Leader != "":
		fmt.Fprintf(c.Out, "Handed the leadership over to %s.\n", res.Leader)
	}
}

// saveFlows makes the node write its flow log. Guests have none, and a node that cannot
// write it has a health warning.
func saveFlows(ctx context.Context, paths statedir.Paths) {
	if api, err := client.New(paths.APIHost()); err == nil {
		defer api.Close()
		_ = api.SaveFlows(ctx)
	}
}
