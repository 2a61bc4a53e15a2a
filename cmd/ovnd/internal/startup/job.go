package startup

import (
	"context"
	"os"
	"time"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cijob"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/util/backoff"
)

// PrivateFlag marks a node that a command has started for itself. It listens on loopback alone, whatever its options say.
const PrivateFlag = "private"

// removalInterval is the time between two checks whether the state directory of a job's daemon is still there.
const removalInterval = 250 * time.Millisecond

// claim refuses the daemon of another CI job, and decides whose a new daemon is. A lasting node is no job's, because
// one deployment restarts the node of the last.
func (u *Call) claim(ephemeral bool) error {
	isGuest := guest.IsToken(u.Token) || HasGuest(u.Paths)
	u.isShared = !ephemeral && !isGuest && u.CLI.StateDirOrEnv() == ""
	if ephemeral || isGuest || u.Flags.Changed(PrivateFlag) {
		u.owner = statedir.Owner{Job: cijob.Current(), Exclusive: ephemeral}
	}
	if ephemeral {
		return cli.CheckStop(u.Paths)
	}
	return cli.CheckUse(u.Paths)
}

// runForJob calls up for a job's daemon in this process.
func (u *Call) runForJob(ctx context.Context, up func(context.Context, *Call) error) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	statedir.ProcessOwner = u.owner
	go u.stopAfterRemoval(ctx, stop)
	err := up(ctx, u)
	if ctx.Err() != nil { // no `down` follows
		u.Paths.RemoveShortRuntimeDir()
	}
	return err
}

// stopAfterRemoval calls stop when the lock file is deleted, as when a runner cleans the workspace of a killed job. The
// daemon would otherwise create its socket again, and serve the next job there.
func (u *Call) stopAfterRemoval(ctx context.Context, stop func()) {
	var first os.FileInfo
	for ; ctx.Err() == nil; backoff.Sleep(ctx, removalInterval) {
		now, err := os.Stat(statedir.LockFile.In(u.Paths.StateDir))
		if first == nil {
			first = now
		} else if os.IsNotExist(err) || err == nil && !os.SameFile(first, now) {
			u.Log.Warn("stopping, because the state directory was deleted", "directory", u.Paths.StateDir)
			stop()
		}
	}
}
