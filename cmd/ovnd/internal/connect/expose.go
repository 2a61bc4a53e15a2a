package connect

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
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
		Use:   "expose [OPTIONS] NAME:PORT[/udp] LOCAL [NAME:PORT[/udp] LOCAL...]",
		Short: "Give a local program an address on a network",
		Long: `Add an endpoint called NAME to a network, with an address of its own, and
forward its PORT to the local program that listens on LOCAL, until you interrupt
it. LOCAL is a port of localhost (127.0.0.1 or ::1) or ADDR:PORT. Further pairs
add ports of the same NAME. The endpoint's other ports are closed.

With --replace NAME is a service, or its alias. At these ports its name, VIP
and published ports lead to the local program until this command ends. The
service's tasks keep the other ports. They also serve a replaced TCP port while
the program is not listening. A guest needs an invitation with --replace NAME.`,
		Example: `  ovnd expose api:80 3000
  ovnd expose --replace web:80 3000 web:9090 3001
  ovnd expose --network my_net dns:53/udp 127.0.0.1:5353`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 2 && len(args)%2 == 0 {
				return nil
			}
			return cli.TwoArgs(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			ports, err := parseExpose(&req, args)
			if err != nil {
				return err
			}
			return keepSession(c, cmd, func(ctx context.Context, api *ovnd.Client) (*ovnd.Session, error) {
				return openExpose(ctx, api, &req)
			}, func(s *ovnd.Session) { fmt.Fprintln(c.Out, describeExposed(&req, ports, s), "Press Ctrl-C to stop.") })
		},
	}
	addProxyNetworks(c, cmd, &req.Networks)
	cmd.Flags().BoolVar(&req.Replace, "replace", false, "Take the place of the service NAME")
	return cmd
}

// openExpose opens the session. It replaces an alias in req by the name of its service.
func openExpose(ctx context.Context, api *ovnd.Client, req *types.ExposeRequest) (*ovnd.Session, error) {
	if req.Replace {
		target, err := api.Replaceable(ctx, req.Name)
		if err != nil {
			return nil, err
		}
		req.Name = target.Service
	}
	return api.OpenExpose(ctx, *req)
}

// describeExposed says where each port leads.
func describeExposed(req *types.ExposeRequest, ports []types.ExposedPort, s *ovnd.Session) string {
	var lines []string
	for _, p := range ports {
		from, to := strings.TrimSuffix(fmt.Sprintf("%s:%d/%s", req.Name, p.Port, p.Protocol), "/"), p.Target.String()
		if p.Localhost {
			to = fmt.Sprint("localhost:", p.Target.Port())
		}
		if req.Replace {
			lines = append(lines, fmt.Sprintf("Service %s leads to %s instead of its tasks.", from, to))
		} else {
			lines = append(lines, fmt.Sprintf("%s (%s) on %s leads to %s.", from, s.Address, strings.Join(s.Networks, ", "), to))
		}
	}
	return strings.Join(lines, "\n")
}

// parseExpose reads pairs of arguments into req, and returns all their ports.
func parseExpose(req *types.ExposeRequest, args []string) (ports []types.ExposedPort, err error) {
	for pair := range slices.Chunk(args, 2) {
		name, port, err := parseExposedPort(pair[0], pair[1])
		if err != nil {
			return nil, err
		}
		if len(ports) > 0 && !strings.EqualFold(name, req.Name) {
			return nil, fmt.Errorf("%s and %s are two names: run one command for each", req.Name, name)
		}
		req.Name, ports = name, append(ports, port)
	}
	req.Port, req.Protocol = ports[0].Port, ports[0].Protocol
	req.Target, req.Localhost = ports[0].Target, ports[0].Localhost
	req.More = ports[1:]
	return ports, nil
}

// parseExposedPort reads NAME:PORT[/PROTOCOL] and the program's address.
func parseExposedPort(text, local string) (name string, p types.ExposedPort, err error) {
	rest, protocol := cli.SplitProtocol(text)
	name, port, err := net.SplitHostPort(rest)
	name = strings.TrimSuffix(name, ".") // "name." and "name" are the same
	if err != nil || name == "" {
		return "", p, fmt.Errorf("%q: want NAME:PORT, followed by /udp for UDP", text)
	}
	if protocol != "" && protocol != "tcp" && protocol != "udp" {
		return "", p, fmt.Errorf("%q: protocol %q cannot be exposed: use tcp or udp", text, protocol)
	}
	p.Protocol = protocol
	if p.Port, err = cli.ParsePort(port); err != nil {
		return "", p, fmt.Errorf("%s: %w", text, err)
	}
	addr := local
	if port := strings.TrimPrefix(strings.ToLower(local), "localhost:"); !strings.Contains(port, ":") {
		addr, p.Localhost = "127.0.0.1:"+port, true
	}
	if p.Target, err = netip.ParseAddrPort(addr); err != nil || p.Target.Port() == 0 {
		return "", p, fmt.Errorf("%q: expected the local program's PORT or ADDR:PORT", local)
	}
	return name, p, nil
}
