package lifecycle

import (
	"errors"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/node"
	"github.com/ovnd/ovnd/node/config"
)

// LeaveStopped is the [startup.LeaveFunc] of a program that can be a node.
func LeaveStopped(c *cli.CLI, paths statedir.Paths, force bool) error {
	if !force && statedir.HasRaftLog(paths.SwarmDir()) {
		return errors.New(`this node is a manager: if it is the last one, leaving erases the swarm's services and secrets. ` +
			`"ovnd up" starts the node and keeps them; "ovnd swarm leave --force" deletes them`)
	}
	found, err := node.CleanUp(config.Paths(paths), true)
	tellLeftovers(c, found)
	return err
}
