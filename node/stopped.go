package node

import (
	"errors"
	"log/slog"

	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/node/config"
	"github.com/ovnd/ovnd/node/internal/workload"
)

// Leftovers are what a node has left behind because it was killed.
type Leftovers struct {
	Sandboxes int  // tasks, containers and commands that still ran
	Ephemeral bool // the state of an ephemeral node, with its keys
}

// CleanUp does for a node that does not run what it would have done when it stopped: it ends the sandboxes,
// and removes an ephemeral state. With leave it also deletes the node's membership or a guest's identity.
// Images, volumes and containers stay. The error wraps [config.ErrRunning] if the node runs.
func CleanUp(paths config.Paths, leave bool) (found Leftovers, err error) {
	found.Ephemeral, err = paths.Reclaim(func(dirs *config.Folders) error {
		count, tasks, err := workload.EndLeftovers(dirs, slog.New(slog.DiscardHandler))
		found.Sandboxes += count
		statedir.SaveStoppedTasks(dirs.ClusterDir(), tasks)
		if err != nil || !leave {
			return err
		}
		if dir := statedir.Guest.In(dirs.RunDir); guest.HasState(dir) {
			return guest.Forget(dir)
		}
		return errors.Join(statedir.ClearSwarm(dirs.ClusterDir()), statedir.MarkSwarmLeft(dirs.ClusterDir()))
	})
	return found, err
}
