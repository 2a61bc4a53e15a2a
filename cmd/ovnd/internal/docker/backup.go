package docker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/cluster/backup"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
)

func newBackupCommand(c *cli.CLI) *cobra.Command {
	var req types.BackupRequest
	cmd := &cobra.Command{
		Use:   "backup [OPTIONS] FILE|-",
		Short: "Write a backup of the swarm",
		Long: `Write the state of the swarm to FILE, which only you may read: nodes, services,
networks, secrets, configs, join tokens and the key of the swarm's CA. Run it on
a manager. "ovnd up --restore FILE" brings that manager back, on any machine.

The backup includes the services' volumes on all nodes. Containers that may write
to a volume are paused briefly. The backup fails if a volume is missing. It does
not overwrite a FILE that has the volumes of a lost node. Images are not included:
the backup names those that no registry has.`,
		Example: `  ovnd swarm backup "swarm-$(date +%F).tar.gz"
  ovnd swarm backup - | ssh other 'umask 077; cat >swarm.tar.gz'`,
		Args: cli.OneArg,
		RunE: func(cmd *cobra.Command, args []string) error {
			signals := slices.DeleteFunc(slices.Clone(cli.StopSignals), signal.Ignored)           // as by nohup
			ctx, stop := signal.NotifyContext(cmd.Context(), append(signals, syscall.SIGQUIT)...) // to remove the draft
			defer stop()
			return backUp(ctx, c, req, args[0])
		},
	}
	flags := cmd.Flags()
	flags.BoolVar(&req.AllVolumes, "volumes", false, "Also include this node's other named volumes")
	flags.StringSliceVar(&req.Volumes, "volume", nil, "Include only this volume, from each node that has it; repeat for more")
	flags.BoolVar(&req.NoVolumes, "no-volumes", false, "Include no volumes, only the swarm's state")
	flags.BoolVar(&req.NoPause, "no-pause", false, "Keep containers running while their volumes are copied: a database's copy may be unusable")
	flags.BoolVar(&req.AllowMissing, "allow-missing", false, "Succeed even if some nodes are down or refuse to send their volumes")
	return cmd
}

func backUp(ctx context.Context, c *cli.CLI, req types.BackupRequest, file string) error {
	api, err := c.API()
	if err != nil {
		return err
	}
	req.Target = directoriesOf(file)
	var result types.BackupResult
	write := func(w io.Writer) (err error) {
		result, err = api.Backup(ctx, req, w)
		if err != nil && ctx.Err() != nil {
			return fmt.Errorf("the backup is incomplete: %w", context.Cause(ctx))
		}
		return err
	}
	switch {
	case file != "-":
		err = replaceArchive(c, file, write)
	case cli.OutStream(c.Out).IsTerminal():
		err = errors.New("a backup is binary data: name a file, or redirect the output")
	default:
		if err = makePrivate(c.Out); err == nil {
			err = write(c.Out)
		}
	}
	if err != nil {
		return err
	}
	tellBackedUp(c, result)
	if req.WantsDefault() && !result.ByDefault {
		c.Warn([]string{`the backup has no volumes, because the node runs an earlier version: upgrade it, or run "ovnd swarm backup --volumes FILE"`})
	}
	return nil
}

// makePrivate gives the mode 0600 to a regular file behind an output. Files on Windows have no such mode.
func makePrivate(out io.Writer) error {
	f, isFile := cli.Underlying(out).(*os.File)
	if !isFile || runtime.GOOS == "windows" {
		return nil
	}
	info, err := f.Stat()
	if err != nil || !info.Mode().IsRegular() || info.Mode()&0o077 == 0 {
		return err
	}
	if err = f.Chmod(0o600); err == nil {
		info, err = f.Stat() // some file systems ignore the call
	}
	if err != nil || info.Mode()&0o077 != 0 {
		return fmt.Errorf(`other users could read the swarm's keys in the output file (%w): choose a file of your own, or pipe the backup to a command`,
			cmp.Or(err, errors.New("its file system keeps no modes")))
	}
	return nil
}

func tellBackedUp(c *cli.CLI, r types.BackupResult) {
	fmt.Fprintf(c.Err, "Backed up the swarm and %d of this node's %d volumes. Keep the archive secret: it has the swarm's secrets and keys.\n",
		r.Volumes, r.Volumes+r.Omitted)
	if r.Copies > 0 {
		fmt.Fprintf(c.Err, "It also has the volumes of services on other nodes: %s.\n", r.CopyNames)
	}
	if r.Superseded != "" {
		fmt.Fprintf(c.Err, "It leaves out the older copies that a restore has put on this node. \"%s volume rm\" deletes them: %s.\n", c.Program(), r.Superseded)
	}
	if r.Ambiguous != "" {
		c.Warn([]string{fmt.Sprintf("several nodes have a volume of one name: %s. The volumes of other nodes are named VOLUME.NODE in the archive", r.Ambiguous)})
	}
	if r.Lacking > 0 {
		c.Warn([]string{"the backup lacks volumes of other nodes: " + r.LackingNames})
	}
	if r.Warnings != "" {
		c.Warn(strings.Split(r.Warnings, "\n"))
	}
	if r.Locked {
		fmt.Fprintf(c.Err, "To restore it you need the current unlock key: \"%s swarm unlock-key\".\n", c.Program())
	}
}

// replaceArchive replaces a file by one with mode 0600, once write has succeeded.
func replaceArchive(c *cli.CLI, path string, write func(io.Writer) error) error {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf(`%s is not a regular file: name one, or "-" for the standard output`, path)
	}
	draft, err := atomicfile.NewDraft(path)
	if err != nil {
		return fmt.Errorf("cannot write %s: %w", path, err)
	}
	defer draft.Close()
	if err := write(draft); err != nil {
		return err
	}
	if err := checkNoLoss(c, path, draft.Content()); err != nil {
		return err
	}
	return draft.Commit()
}

// checkNoLoss returns an error if the file at path is a backup with something that a new archive lacks. If
// both have the default volumes, a nightly job has to go on, so the file gets a second name instead.
func checkNoLoss(c *cli.CLI, path string, archive io.Reader) error {
	next, err := backup.ReadManifest(archive)
	if err != nil {
		return err
	}
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot tell what the backup would replace: %w", err)
	}
	defer f.Close()
	previous, err := backup.ReadManifest(f)
	if err != nil {
		return nil //nolint:nilerr // it is no backup
	}
	more := previous.Exceeds(next)
	if more == "" {
		return nil
	}
	kept := path + "." + previous.Created.UTC().Format("20060102T150405Z")
	if !previous.Coverage.ByDefault || !next.Coverage.ByDefault || previous.SwarmID != next.SwarmID || os.Link(path, kept) != nil {
		return fmt.Errorf("%s has %s, and stays as it is: choose another name, or remove the file", path, more)
	}
	c.Warn([]string{fmt.Sprintf("the previous backup has %s, so it stays as %s", more, kept)})
	return nil
}
