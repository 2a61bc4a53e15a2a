package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/node"
)

func newBackupCommand(c *cli) *cobra.Command {
	var req types.BackupRequest
	cmd := &cobra.Command{
		Use:   "backup [OPTIONS] FILE|-",
		Short: "Write a backup of the swarm",
		Long: `Write the state of the swarm to FILE, which only you may read: nodes, services,
networks, secrets, configs, join tokens and the key of the swarm's CA. Run it on
a manager. "ovnd up --restore FILE" brings that manager back, on any machine.

Volumes of this node are included on request. Containers that may write to them
are paused while they are copied. Images are not included.`,
		Example: `  ovnd swarm backup swarm.tar.gz
  ovnd swarm backup --volumes - | ssh other 'umask 077; cat >swarm.tar.gz'`,
		Args: oneArg,
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, stop := signal.NotifyContext(cmd.Context(), unix.SIGINT, unix.SIGTERM) // to remove the temporary file
			defer stop()
			return c.backUp(ctx, req, args[0])
		},
	}
	flags := cmd.Flags()
	flags.BoolVar(&req.AllVolumes, "volumes", false, "Include all named volumes of this node")
	flags.StringSliceVar(&req.Volumes, "volume", nil, "Include this volume; repeat for more")
	flags.BoolVar(&req.NoPause, "no-pause", false, "Keep containers running while their volumes are copied: a database's copy may be unusable")
	return cmd
}

func (c *cli) backUp(ctx context.Context, req types.BackupRequest, file string) error {
	api, err := c.ovnd()
	if err != nil {
		return err
	}
	var result types.BackupResult
	write := func(w io.Writer) (err error) {
		result, err = api.Backup(ctx, req, w)
		if cerrdefs.IsNotFound(err) {
			return fmt.Errorf("the running node is of a version without backups: run \"%s upgrade\" first", c.program())
		}
		return err
	}
	switch {
	case file != "-":
		err = writePrivateFile(file, write)
	case outStream(c.out).IsTerminal():
		err = errors.New("a backup is binary data: name a file, or redirect the output")
	default:
		err = write(c.out)
	}
	if err != nil {
		return err
	}
	fmt.Fprintf(c.err, "Backed up the swarm and %d of this node's %d volumes. Keep the archive secret: it has the swarm's secrets and keys.\n",
		result.Volumes, result.Volumes+result.Omitted)
	if result.Locked {
		fmt.Fprintf(c.err, "Restoring it takes the present unlock key: \"%s swarm unlock-key\".\n", c.program())
	}
	return nil
}

// writePrivateFile replaces a file by one with mode 0600, once write has succeeded.
func writePrivateFile(path string, write func(io.Writer) error) error {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf(`%s is not a regular file: name one, or "-" for the standard output`, path)
	}
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*")
	if err != nil {
		return fmt.Errorf("cannot write %s: %w", path, errors.Unwrap(err))
	}
	defer os.Remove(f.Name()) // unless it has been renamed
	if err := errors.Join(write(f), f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), path)
}

// maxUnlockKey limits the file of --unlock-key-file, in bytes.
const maxUnlockKey = 1 << 10

// restoreFlags are the flags of `up` that restore a backup.
type restoreFlags struct{ file, keyFile string }

func (f *restoreFlags) add(flags *pflag.FlagSet) {
	flags.StringVar(&f.file, "restore", "", `Become the manager in this archive of "ovnd swarm backup" ("-" for the standard input)`)
	flags.StringVar(&f.keyFile, "unlock-key-file", "", "File with the unlock key, to restore the backup of a swarm with autolock")
}

// run restores the backup, if there is one to restore. A supervisor starts a node in the foreground
// again and again with one command line, so there a swarm that exists is no error.
func (f *restoreFlags) run(ctx context.Context, c *cli, cfg *node.Config, foreground bool) error {
	if f.file == "" {
		if f.keyFile != "" {
			return errors.New(`--unlock-key-file needs --restore: "ovnd swarm unlock" unlocks a node that runs`)
		}
		return nil
	}
	if cfg.JoinToken != "" || cfg.Ephemeral {
		return errors.New("--restore starts the swarm of the backup: leave out --join and --ephemeral")
	}
	paths, err := c.paths()
	if err != nil {
		return err
	}
	switch {
	case foreground && (paths.HasSwarm() || os.Getenv(outsideEnv) != ""):
		cfg.Log.Warn("ignoring --restore: this node has a state of its own", "state", paths.StateDir)
		return nil
	case paths.HasSwarm():
		return fmt.Errorf("--restore: %w: restore with another --state-dir, or run \"%[2]s swarm leave --force\" and \"%[2]s down\" first", node.ErrHasSwarm, c.program())
	}
	restored, err := f.restore(ctx, c, cfg)
	if err != nil {
		return fmt.Errorf("--restore %s: %w", f.file, err)
	}
	c.tellRestored(restored)
	c.args = append(c.args, "--restore=", "--unlock-key-file=") // for the node in the background, and its upgrades
	return nil
}

func (c *cli) tellRestored(r node.Restored) {
	fmt.Fprintf(c.out, "Restored the swarm as of %s. Volumes: %s.\n", r.Created.Local().Format(time.DateTime), cmp.Or(strings.Join(r.Volumes, ", "), "none"))
	fmt.Fprintf(c.out, "If its address has changed, run on each worker the command that \"%s swarm join-token worker\" prints here.\n", c.program())
	if len(r.Missing) > 0 {
		fmt.Fprintf(c.err, "WARNING: the backup lacks volumes that the manager had, so services start with empty ones: %s\n", strings.Join(r.Missing, ", "))
	}
}

func (f *restoreFlags) restore(ctx context.Context, c *cli, cfg *node.Config) (none node.Restored, err error) {
	var key []byte
	if f.keyFile != "" {
		file, err := os.Open(f.keyFile)
		if err != nil {
			return none, fmt.Errorf("--unlock-key-file: %w", err)
		}
		defer file.Close()
		if key, err = io.ReadAll(io.LimitReader(file, maxUnlockKey)); err != nil {
			return none, fmt.Errorf("--unlock-key-file: %w", err)
		}
	}
	archive := c.in
	if f.file != "-" {
		file, err := os.Open(f.file)
		if err != nil {
			return none, errors.Unwrap(err)
		}
		defer file.Close()
		archive = file
	}
	if file, ok := archive.(*os.File); ok && term.IsTerminal(int(file.Fd())) {
		return none, errors.New("this is a terminal: name a file, or redirect the input")
	}
	return node.Restore(ctx, *cfg, archive, string(key))
}
