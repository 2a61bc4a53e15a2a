package status

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// NewPingCommand returns `ping`.
func NewPingCommand(c *cli.CLI) *cobra.Command {
	var req types.PingRequest
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "ping [OPTIONS] NAME",
		Short: "Show the path to a service or task: node, round-trip times, MTU",
		Long: `Show the path from this node to each task behind a name: virtual address, node and
session; the round-trip times to the node and to the task; and the largest packet
that arrives. NAME is a service, a task or an address. The exit code is 1 if no task
answers.`,
		Example: `  ovnd ping web
  ovnd ping --network my_net 10.0.1.5`,
		Args: cli.OneArg,
		RunE: c.WithAPI(func(ctx context.Context, api *ovnd.Client, args []string) error {
			req.Name = args[0]
			p, err := api.Ping(ctx, req)
			if err != nil {
				return err
			}
			for _, warning := range p.Warnings {
				fmt.Fprintln(c.Err, "WARNING:", warning)
			}
			if asJSON {
				err = json.NewEncoder(c.Out).Encode(p)
			} else {
				err = printPing(c.Out, p)
			}
			for _, e := range p.Endpoints {
				if e.RoundTrip > 0 {
					return err
				}
			}
			return cli.Exit(cli.ExitFailed, "")
		}),
	}
	cmd.Flags().StringVar(&req.Network, "network", "", "Network on which to look for NAME (default one of the node's that has it)")
	cmd.Flags().BoolVar(&asJSON, "json", false, "Print in JSON format")
	_ = cmd.RegisterFlagCompletionFunc("network", c.CompleteNetworks) // the flag exists
	return cmd
}

func printPing(w io.Writer, p types.PingResponse) error {
	fmt.Fprintf(w, "From %s on network %s, MTU %d\n", p.From, p.Network, p.MTU)
	if p.VIP.IsValid() {
		how := "this node sends each connection to the next task"
		if p.Way != "direct" {
			how = "this node's proxy connects to the next task"
		}
		fmt.Fprintf(w, "%s is service %s: %s\n", p.VIP, p.Service, how)
	}
	tw := tabwriter.NewWriter(w, 0, 1, 3, ' ', 0)
	fmt.Fprintln(tw, "\nTASK\tADDRESS\tNODE\tSEALED WITH\tNODE RTT\tTASK RTT\tPATH MTU")
	for _, e := range p.Endpoints {
		at, sealed := "this node", "-"
		if !e.Local {
			at = strings.TrimSpace(e.Node + " " + address(e))
		}
		if e.Device != "" {
			at = "VXLAN device " + e.Device + " " + address(e)
		}
		if !e.Local && e.IP.IsValid() {
			sealed = "nothing: " + types.PacketsClear
		}
		answer := fmt.Sprintf("%s\t%d", roundTrip(e.RoundTrip), e.PathMTU)
		if e.Error != "" {
			answer = e.Error
		}
		fmt.Fprintf(tw, "%s\t%s\t%s\t%s\t%s\t%s\n", cmp.Or(e.Name, "-"), e.Address, at, cmp.Or(e.Session, sealed), roundTrip(e.NodeRoundTrip), answer)
	}
	return tw.Flush()
}

// address returns where the node of a task is, or the path to it if NAT lies between.
func address(e types.PingEndpoint) string {
	switch {
	case e.Path != "":
		return "(" + e.Path + ")"
	case !e.IP.IsValid():
		return "unknown"
	}
	return e.IP.String()
}

func roundTrip(seconds float64) string {
	if seconds == 0 {
		return "-"
	}
	return time.Duration(seconds * float64(time.Second)).Round(time.Microsecond).String()
}
