package lifecycle

import (
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// NewDownCommand returns `down`.
func NewDownCommand(c *cli.CLI) *cobra.Command {
	return &cobra.Command{
		Use:   "down",
		Short: "Stop the node and the commands on its networks",
		Long: `Stop the node and wait until it has stopped. Commands that "ovnd run" started
end too. The node stays a member of the swarm, and a guest keeps its access: "ovnd up"
starts it again. "ovnd swarm leave" ends both.`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := c.NeedLocal("down"); err != nil {
				return err
			}
			host, err := c.APIHost()
			if err != nil {
				return err
			}
			err = background.StopAt(cmd.Context(), host)
			if errors.Is(err, ovnd.ErrNoNode) && !c.HostGiven() {
				paths, _ := c.Paths() // host is made from them
				err = background.StopBySignal(paths)
				if errors.Is(err, os.ErrNotExist) {
					fmt.Fprintf(c.Out, "No node is running in %s.\n", paths.StateDir)
					return nil
				}
			}
			if err == nil {
				fmt.Fprintln(c.Out, "Node stopped.")
			}
			return err
		},
	}
}
