package lifecycle

import (
	"errors"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/node"
	"github.com/ovnd/ovnd/node/config"
)

// NewDownCommand returns `down`.
func NewDownCommand(c *cli.CLI) *cobra.Command {
	return &cobra.Command{
		Use:   "down",
		Short: "Stop the node and the commands on its networks",
		Long: `Stop the node and wait until it has stopped. Commands that "ovnd run" started
end too. The node stays a member of the swarm, and a guest keeps its access: "ovnd up"
starts it again. "ovnd swarm leave" ends both.

If the node was killed, this ends the tasks, containers and commands that it has left
running, and removes the state of an ephemeral node.`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := c.NeedLocal("down"); err != nil {
				return err
			}
			paths, err := c.Paths()
			if err == nil && !c.HostGiven() {
				defer startup.RemoveAfterDown(paths)
				endKilledJobs(c, paths)
			}
			host, err := c.APIHost()
			if err != nil {
				return err
			}
			if !c.HostGiven() {
				host = paths.APIHost() // never that of a job with another state directory
			}
			err = background.StopAt(cmd.Context(), host, c.Err)
			if errors.Is(err, ovnd.ErrNoNode) && !c.HostGiven() {
				err = background.StopBySignal(paths)
				if errors.Is(err, os.ErrNotExist) {
					return downKilled(c, config.Paths(paths))
				}
			}
			if err == nil {
				fmt.Fprintln(c.Out, "Node stopped.")
			}
			return err
		},
	}
}

// downKilled is `down` for a node that does not run.
func downKilled(c *cli.CLI, paths config.Paths) (err error) {
	var found node.Leftovers
	if _, elsewhere := statedir.Paths(paths).Running(); !elsewhere { // on another machine with this home directory
		found, err = node.CleanUp(paths, false)
	}
	if err == nil && found == (node.Leftovers{}) {
		fmt.Fprintf(c.Out, "No node is running in %s.%s\n", paths.StateDir, cli.OtherJobs(statedir.Paths(paths)))
	}
	tellLeftovers(c, found)
	return err
}

// endKilledJobs ends what the killed nodes of other CI jobs have left running, unless own is a directory that the user has
// chosen. A runner kills the node of a failed job but not its tasks, which may hold ports. The directories stay, or the
// commands of a job that goes on would reach the shared node.
func endKilledJobs(c *cli.CLI, own statedir.Paths) {
	jobs := cli.JobDirs()
	// A job without a name has its ephemeral node in the default directory. The tasks of a lasting node
	// wait for its next start.
	if shared, err := statedir.Resolve(""); err == nil && statedir.IsOwn(statedir.Ephemeral.In(shared.StateDir)) {
		jobs = append(jobs, shared)
	}
	for _, job := range jobs {
		if job.StateDir == own.StateDir || statedir.Shared(job.StateDir) != statedir.Shared(own.StateDir) || !job.WasKilled() {
			continue
		}
		if found, err := node.CleanUp(config.Paths(job), false); err != nil {
			c.Warn([]string{fmt.Sprintf("cannot remove what a CI job has left in %s: %v", job.StateDir, err)})
		} else if found.Sandboxes > 0 {
			fmt.Fprintf(c.Err, "The node of a CI job was killed. Stopped the tasks, containers and commands that still ran: %d.\n", found.Sandboxes)
		}
	}
}

func tellLeftovers(c *cli.CLI, found node.Leftovers) {
	if found.Sandboxes > 0 {
		fmt.Fprintf(c.Out, "The node was killed. Stopped the tasks, containers and commands that still ran: %d.\n", found.Sandboxes)
	}
	if found.Ephemeral {
		fmt.Fprintln(c.Out, "Removed the state and the keys of an ephemeral node that was killed.")
	}
}
