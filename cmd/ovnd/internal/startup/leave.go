package startup

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest"
)

// A LeaveFunc deletes the membership of a node or guest that does not run.
type LeaveFunc func(c *cli.CLI, paths statedir.Paths, force bool) error

// AdoptLeave makes `swarm leave` work for a node or guest that does not run. The reason to leave may be
// that it cannot start.
func AdoptLeave(root *cobra.Command, c *cli.CLI, leaveStopped LeaveFunc) {
	cmd := cli.Find(cli.Find(root, "swarm"), "leave")
	cmd.Long = `Leave the swarm, or end a guest's access. Volumes and images stay.
If the node does not run, this deletes its membership from the state directory.`
	ofRunning := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		paths, err := c.Paths()
		if err != nil || c.HostGiven() {
			return ofRunning(cmd, args)
		}
		if _, running := paths.Running(); running || !hasMembership(paths) {
			return ofRunning(cmd, args)
		}
		force, _ := cmd.Flags().GetBool("force") // Docker's command has it
		if err := leaveStopped(c, paths, force); err != nil {
			return err
		}
		fmt.Fprintln(c.Out, "Node left the swarm.")
		return nil
	}
}

// hasMembership reports whether a state directory is that of a swarm's member, or of a guest.
func hasMembership(paths statedir.Paths) bool {
	return HasGuest(paths) || statedir.HasSwarmState(paths.SwarmDir())
}

// ForgetGuest is the [LeaveFunc] of a program that can only be a guest.
func ForgetGuest(c *cli.CLI, paths statedir.Paths, _ bool) error {
	if !HasGuest(paths) {
		return nodeStateError(c, paths)
	}
	return guest.Forget(paths.GuestDir())
}
