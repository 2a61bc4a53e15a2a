package access

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"

	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// NewExposeCommand returns `expose`.
func NewExposeCommand(c *cli.CLI) *cobra.Command {
	req := types.ExposeRequest{}
	cmd := &cobra.Command{
		Use:   "expose [OPTIONS] NAME:PORT[/udp] LOCAL",
		Short: "Give a local program an address on a network",
		Long: `Add an endpoint called NAME to a network, with an address of its own, and forward
its PORT to the local program that listens on LOCAL, until you interrupt it. LOCAL
is a port of 127.0.0.1 or ADDR:PORT. The endpoint's other ports are closed.

With --replace NAME is a service. Its name, VIP and published ports lead to the
local program, and to its tasks again when this command ends. A guest needs an
invitation with --replace NAME.`,
		Example: `  ovnd expose api:80 3000
  ovnd expose --replace web:80 3000
  ovnd expose --network my_net dns:53/udp 127.0.0.1:5353`,
		Args: cli.TwoArgs,
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if err = parseExpose(&req, args[0], args[1]); err != nil {
				return err
			}
			return keepSession(c, cmd, func(ctx context.Context, api *ovnd.Client) (*ovnd.Session, error) {
				return api.OpenExpose(ctx, req)
			}, func(s *ovnd.Session) {
				if req.Replace {
					fmt.Fprintf(c.Out, "Service %s leads to %s instead of its tasks. Press Ctrl-C to stop.\n", args[0], req.Target)
					return
				}
				fmt.Fprintf(c.Out, "%s (%s) on %s leads to %s. Press Ctrl-C to stop.\n", args[0], s.Address, strings.Join(s.Networks, ", "), req.Target)
			})
		},
	}
	addProxyNetworks(c, cmd, &req.Networks)
	cmd.Flags().BoolVar(&req.Replace, "replace", false, "Take the place of the service NAME")
	return cmd
}

// parseExpose reads NAME:PORT[/PROTOCOL] and the program's address.
func parseExpose(req *types.ExposeRequest, name, local string) error {
	rest, protocol := splitProtocol(name)
	host, port, err := net.SplitHostPort(rest)
	host = strings.TrimSuffix(host, ".") // "name." and "name" are the same
	if err != nil || host == "" {
		return fmt.Errorf("%q: want NAME:PORT, with /udp behind it for UDP", name)
	}
	if protocol != "" && protocol != "tcp" && protocol != "udp" {
		return fmt.Errorf("%q: protocol %q cannot be exposed: tcp and udp can", name, protocol)
	}
	req.Name, req.Protocol = host, protocol
	if req.Port, err = cli.ParsePort(port); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	given := local
	if !strings.Contains(local, ":") {
		local = "127.0.0.1:" + local
	}
	if port, ok := strings.CutPrefix(local, "localhost:"); ok {
		local = "127.0.0.1:" + port
	}
	if req.Target, err = netip.ParseAddrPort(local); err != nil || req.Target.Port() == 0 {
		return fmt.Errorf("%q: want where the program listens, as PORT or ADDR:PORT", given)
	}
	return nil
}
