package startup

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"strings"
	"time"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// PrivateFlag marks a node that a command has started for itself. It listens on loopback alone, whatever its options say.
const PrivateFlag = "private"

const (
	// watchInterval is the time between two looks at the state directory of a job's daemon.
	watchInterval = 250 * time.Millisecond
	// trafficInterval is the time between two readings of that daemon's counters.
	trafficInterval = time.Hour
)

// chooseJobDir gives an ephemeral guest or node the directory of its CI job, unless the user has named one. It first
// removes what ended jobs have left behind, which may hold ports.
func (u *Call) chooseJobDir(f *Flags) (err error) {
	own := cli.JobDir()
	if own == "" || u.CLI.StateDirOrEnv() != "" {
		return nil
	}
	for _, paths := range cli.JobDirs() {
		_, running := paths.Running()
		// A lasting node after a failed ephemeral one is shared, so the job's commands have to return to the default directory.
		if isOwn := paths.StateDir == own; isOwn && !running && !f.Ephemeral || !isOwn && cli.IsJobLeftBehind(paths.StateDir) {
			u.downJob(paths.StateDir)
		}
	}
	// A job may build its images first, which starts the shared node. A new swarm would lack them.
	_, running := u.Paths.Running()
	if keepsNode := running && u.Paths.StateDir != own && !f.Join.Given() && cli.HasUsedShared(); f.Ephemeral && !keepsNode {
		_ = os.Setenv("OVND_STATE_DIR", own) // for the daemon too; the name is valid
	}
	u.Paths, err = u.CLI.Paths()
	return err
}

// downJob runs `down` in a job's directory. That command also ends the tasks of a killed node.
func (u *Call) downJob(dir string) {
	down := exec.Command(tokenarg.OwnProgram(), "--state-dir", dir, "down")
	down.Args[0], down.Env = "ovnd", append(os.Environ(), "OVND_HOST=")
	if output, err := down.CombinedOutput(); err != nil {
		u.CLI.Warn([]string{fmt.Sprintf("cannot remove what a CI job has left in %s: %v: %s", dir, err, strings.TrimSpace(string(output)))})
	}
}

// withSharedOptions adds the options that the default directory remembers to those of a job. Without them the job's
// node could send clear text, or open its ports to others. It leaves out the listeners, whose ports would block other jobs.
func (u *Call) withSharedOptions(own background.Options) (background.Options, error) {
	all, err := u.recall(statedir.Paths{StateDir: statedir.Shared(u.Paths.StateDir)})
	for _, name := range []string{"dns", "metrics", "proxy", "proxy-network"} {
		delete(all, name)
	}
	maps.Copy(all, own)
	return all, err
}

// RemoveAfterDown removes the directories that only a running daemon needs. A job's log moves to the default directory.
func RemoveAfterDown(paths statedir.Paths) {
	paths.RemoveShortRuntimeDir()
	if _, running := paths.Running(); !running && statedir.IsJobDir(paths.StateDir) {
		if shared, err := statedir.Resolve(statedir.Shared(paths.StateDir)); err == nil {
			_ = background.AppendLog(shared, paths) // `down` has to work on a full disk
		}
		_ = statedir.Root.Clear(paths.StateDir, os.RemoveAll) // a later job tries again
		cli.RemoveStaleJobLinks()
	}
}

// runForJob calls up for a job's daemon in this process.
func (u *Call) runForJob(ctx context.Context, up func(context.Context, *Call) error) error {
	cli.RegisterJob(u.Paths)
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		if why := awaitAbandonment(ctx, u.Paths.StateDir, func() uint64 { return u.packets(ctx) }); why != "" {
			u.Log.Warn("stopping", "reason", why, "directory", u.Paths.StateDir)
			stop()
		}
	}()
	err := up(ctx, u)
	if ctx.Err() != nil { // no `down` follows
		u.Paths.RemoveShortRuntimeDir()
	}
	return err
}

// awaitAbandonment returns the reason why a job's daemon has to stop, or "" when ctx ends. A runner may delete the
// workspace of a killed job: the daemon would then create its socket again, and serve the next job there.
func awaitAbandonment(ctx context.Context, dir string, packets func() uint64) string {
	var (
		first    os.FileInfo
		count    uint64
		lastRead = time.Now()
	)
	for ; ctx.Err() == nil; backoff.Sleep(ctx, watchInterval) {
		now, err := os.Stat(statedir.LockFile.In(dir))
		if first == nil {
			first = now
		} else if os.IsNotExist(err) || err == nil && !os.SameFile(first, now) {
			return "the state directory was deleted"
		}
		if !statedir.IsJobDir(dir) {
			continue
		}
		if time.Since(lastRead) >= trafficInterval {
			before := count
			if count, lastRead = packets(), time.Now(); count != before {
				cli.TouchJobDir(dir)
			}
		}
		if cli.IsJobDirUnused(dir) {
			return "its CI job has run no command and sent no traffic for a day"
		}
	}
	return ""
}

// packets returns the number of packets that the daemon's networks have carried, or 0 if it does not answer.
func (u *Call) packets(ctx context.Context) (sum uint64) {
	api, err := ovnd.New(u.Paths.APIHost())
	if err != nil {
		return 0
	}
	defer api.Close()
	counters, _ := api.Counters(ctx) // then they are empty
	add := func(t types.Traffic) { sum += t.RxPackets + t.TxPackets }
	for _, network := range counters.Networks {
		add(network.Traffic)
	}
	if counters.Link != nil {
		add(counters.Link.Traffic)
	}
	return sum
}
