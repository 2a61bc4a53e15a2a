package cli

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
)

// CompleteNetworks returns the names of the networks that the node knows, or that a guest may use.
func (c *CLI) CompleteNetworks(cmd *cobra.Command, _ []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
	if g := c.guestStatus(cmd.Context()); g != nil {
		return g.Networks, cobra.ShellCompDirectiveNoFileComp
	}
	return completions(c.engine().NetworkNames(cmd.Context()))
}

// CompleteServices returns the names of a manager's services, or of those that a guest may replace.
func (c *CLI) CompleteServices(cmd *cobra.Command, _ []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
	if g := c.guestStatus(cmd.Context()); g != nil {
		return g.Replace, cobra.ShellCompDirectiveNoFileComp
	}
	return completions(c.engine().ServiceNames(cmd.Context()))
}

func completions(names []string, err error) ([]cobra.Completion, cobra.ShellCompDirective) {
	if err != nil {
		return nil, cobra.ShellCompDirectiveError
	}
	return names, cobra.ShellCompDirectiveNoFileComp
}

// CompleteReachable returns the names of the services that this machine can reach.
func (c *CLI) CompleteReachable(cmd *cobra.Command, args []string, typed string) ([]cobra.Completion, cobra.ShellCompDirective) {
	return c.CompleteByAPI(func(ctx context.Context, api *ovnd.Client) ([]string, error) {
		networks, _ := cmd.Flags().GetStringSlice("network") // nil without the flag
		services, err := api.Services(ctx, networks)
		return ServiceNames(services), err
	})(cmd, args, typed)
}

// CompleteByAPI offers the listed names, except those on the command line.
func (c *CLI) CompleteByAPI(list func(context.Context, *ovnd.Client) ([]string, error)) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
		api, err := c.API()
		if err != nil {
			return nil, cobra.ShellCompDirectiveError
		}
		defer api.Close()
		names, err := list(cmd.Context(), api)
		slices.Sort(names)
		return completions(slices.DeleteFunc(slices.Compact(names), func(name string) bool { return slices.Contains(args, name) }), err)
	}
}

// guestStatus returns nil unless a guest answers.
func (c *CLI) guestStatus(ctx context.Context) *types.GuestStatus {
	host, err := c.APIHost()
	if err != nil {
		return nil
	}
	s, _ := Status(ctx, host)
	return s.Guest
}

// CompleteValues makes shell completion offer these values for a flag.
func CompleteValues(cmd *cobra.Command, flag string, values ...cobra.Completion) {
	// It fails only if the flag does not exist or already has a completion.
	_ = cmd.RegisterFlagCompletionFunc(flag, cobra.FixedCompletions(values, cobra.ShellCompDirectiveNoFileComp))
}

// ServiceNames returns the names and aliases of services.
func ServiceNames(services []types.ReachableService) (names []string) {
	for _, s := range services {
		names = append(append(names, s.Name), s.Aliases...)
	}
	return names
}
