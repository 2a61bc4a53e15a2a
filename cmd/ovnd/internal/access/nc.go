package access

import (
	"errors"
	"net"
	"strings"

	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// NewNcCommand returns `nc`.
func NewNcCommand(c *cli.CLI) *cobra.Command {
	req := types.ConnectRequest{}
	cmd := &cobra.Command{
		Use:   "nc [OPTIONS] NAME PORT",
		Short: "Connect standard input and output to a port on a network",
		Long: `Connect to PORT of NAME on a network, send standard input there and print the
answer. The exit status is 1 if the connection fails or is reset, and 125 if there
is no node.`,
		Example: `  ssh -o ProxyCommand='ovnd nc --network my_net %h %p' my-task
  echo | ovnd nc my-service 7`,
		Args: cli.TwoArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			var err error
			if req.Target, err = parseTarget(net.JoinHostPort(strings.Trim(args[0], "[]"), args[1])); err != nil {
				return err
			}
			api, err := c.API()
			if err != nil {
				return err
			}
			s, err := api.Connect(cmd.Context(), req)
			if errors.Is(err, ovnd.ErrNoNode) {
				return cli.Exit(cli.ExitOwnFailure, c.Explain(err))
			}
			if err != nil {
				return cli.Exit(cli.ExitFailed, "ovnd nc: "+cli.WithoutDaemon(err))
			}
			defer s.Close() //nolint:errcheck // pipe has reported the result
			if err := c.Pipe(s); err != nil {
				return cli.Exit(cli.ExitFailed, "ovnd nc: "+err.Error())
			}
			return nil
		},
	}
	addProxyNetworks(c, cmd, &req.Networks)
	return cmd
}
