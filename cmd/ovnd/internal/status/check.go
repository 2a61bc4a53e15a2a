package status

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"strings"

	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// NewCheckCommand returns `check`.
func NewCheckCommand(c *cli.CLI) *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "check [OPTIONS] [FROM] TO:PORT[/udp]",
		Short: "Try a connection from a task, and name the first step that fails",
		Long: `Open a connection from a task of FROM to each task behind TO, and name the first
step that fails: network, name, tasks, fault, rules, path or port. FROM is a service,
a task or a container; a guest leaves it out to check from itself. TO is a name or an
address, also one outside the swarm. The exit code is 1 if a step fails.`,
		Example: `  ovnd check web db:5432
  ovnd check web.2 dns:53/udp
  ovnd check web example.com:443
  ovnd check db:5432              # on a guest`,
		Args: cli.OneOrTwoArgs,
		RunE: c.WithAPI(func(ctx context.Context, api *ovnd.Client, args []string) error {
			req, err := parseCheck(args)
			if err != nil {
				return err
			}
			result, err := api.Check(ctx, req)
			if err != nil {
				return err
			}
			return printCheck(c.Out, result, asJSON)
		}),
		ValidArgsFunction: c.CompleteReachable,
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "Print in JSON format")
	return cmd
}

// parseCheck reads [FROM] TO:PORT[/PROTOCOL].
func parseCheck(args []string) (req types.CheckRequest, err error) {
	if len(args) > 1 {
		req.From = args[0]
	}
	to := args[len(args)-1]
	hostPort, protocol, _ := strings.Cut(to, "/")
	host, port, err := net.SplitHostPort(hostPort)
	knownProtocol := protocol == "" || protocol == "tcp" || protocol == "udp"
	if err != nil || host == "" || port == "" || !knownProtocol {
		return req, fmt.Errorf("invalid destination %q: want TO:PORT or TO:PORT/udp, such as db:5432", to)
	}
	req.Host, req.Protocol = host, protocol
	req.Port, err = cli.ParsePort(port)
	return req, err
}

// printCheck prints the steps, and returns an exit error if one has failed.
func printCheck(w io.Writer, result types.CheckResponse, asJSON bool) (err error) {
	if asJSON {
		err = json.NewEncoder(w).Encode(result)
	} else {
		printSteps(w, result.Steps)
	}
	if err == nil && !result.OK {
		return cli.Exit(cli.ExitFailed, "")
	}
	return err
}

func printSteps(w io.Writer, steps []types.CheckStep) {
	const line = "%-6s%-9s%s\n"
	for _, s := range steps {
		fmt.Fprintf(w, line, s.Result, s.Step, s.Text)
		if s.Remedy != "" {
			fmt.Fprintf(w, line, "", "", s.Remedy)
		}
	}
}
