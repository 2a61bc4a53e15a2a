package docker

import (
	"fmt"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/client"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/model"
)

// adoptNode makes `node ls` end with the warnings that the nodes have reported.
func (d *dockerCLI) adoptNode(group *cobra.Command) {
	cli.Find(group, "ls").PostRunE = func(cmd *cobra.Command, _ []string) error {
		if cmd.Flags().Changed("quiet") || cmd.Flags().Changed("format") {
			return nil
		}
		nodes, err := d.Client().NodeList(cmd.Context(), client.NodeListOptions{})
		for _, n := range nodes.Items {
			if n.Status.State != swarm.NodeStateReady {
				continue
			}
			for _, line := range model.NodeWarnings(n) {
				fmt.Fprintf(d.err, "WARNING: node %q: %s\n", n.Description.Hostname, line)
			}
		}
		return err
	}
}
