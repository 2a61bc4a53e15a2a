package docker

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// showReplacements makes a list of services end with those whose place somebody has taken. Output
// for scripts gets the lines on standard error.
func (d *dockerCLI) showReplacements(cmd *cobra.Command) {
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if cmd.Flags().Changed("quiet") {
			return run(cmd, args)
		}
		// Both requests run at once: via SSH each takes a login.
		found := make(chan []types.Replacement, 1)
		go func() { found <- listReplacements(cmd.Context(), d.c) }()
		err := run(cmd, args)
		to := d.c.Out
		if cmd.Flags().Changed("format") {
			to = d.c.Err
		}
		for _, r := range <-found {
			if slices.Contains(d.client.listed, r.ServiceID) {
				fmt.Fprintf(to, "%s was replaced by %s %s: its tasks get no new connections.\n", r.Service, r.By, cli.Relative(r.Since))
			}
		}
		return err
	}
}

// listReplacements returns none if the manager does not answer, or is of a version without them.
func listReplacements(ctx context.Context, c *cli.CLI) []types.Replacement {
	api, err := c.API()
	if err != nil {
		return nil
	}
	defer api.Close()
	list, _ := api.Replacements(ctx)
	return list
}
