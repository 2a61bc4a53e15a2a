package docker

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

func newBackupCommand(c *cli.CLI) *cobra.Command {
	var req types.BackupRequest
	cmd := &cobra.Command{
		Use:   "backup [OPTIONS] FILE|-",
		Short: "Write a backup of the swarm",
		Long: `Write the state of the swarm to FILE, which only you may read: nodes, services,
networks, secrets, configs, join tokens and the key of the swarm's CA. Run it on
a manager. "ovnd up --restore FILE" brings that manager back, on any machine.

Volumes are included on request: those of this node, and those of services on
other nodes. Containers that may write to them are paused while they are copied.
A warning names the volumes that the backup lacks. Images are not included.`,
		Example: `  ovnd swarm backup swarm.tar.gz
  ovnd swarm backup --volumes - | ssh other 'umask 077; cat >swarm.tar.gz'`,
		Args: cli.OneArg,
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, stop := signal.NotifyContext(cmd.Context(), syscall.SIGINT, syscall.SIGTERM) // to remove the temporary file
			defer stop()
			return backUp(ctx, c, req, args[0])
		},
	}
	flags := cmd.Flags()
	flags.BoolVar(&req.AllVolumes, "volumes", false, "Include all named volumes of this node, and those of services on other nodes")
	flags.StringSliceVar(&req.Volumes, "volume", nil, "Include this volume, from each node that has it; repeat for more")
	flags.BoolVar(&req.NoPause, "no-pause", false, "Keep containers running while their volumes are copied: a database's copy may be unusable")
	return cmd
}

func backUp(ctx context.Context, c *cli.CLI, req types.BackupRequest, file string) error {
	api, err := c.API()
	if err != nil {
		return err
	}
	var result types.BackupResult
	write := func(w io.Writer) (err error) {
		result, err = api.Backup(ctx, req, w)
		if cerrdefs.IsNotFound(err) {
			return fmt.Errorf("the running node is of a version without backups: run \"%s upgrade\" first", c.Program())
		}
		return err
	}
	switch {
	case file != "-":
		err = writePrivateFile(file, write)
	case cli.OutStream(c.Out).IsTerminal():
		err = errors.New("a backup is binary data: name a file, or redirect the output")
	default:
		err = write(c.Out)
	}
	if err != nil {
		return err
	}
	tellBackedUp(c, result)
	return nil
}

func tellBackedUp(c *cli.CLI, r types.BackupResult) {
	fmt.Fprintf(c.Err, "Backed up the swarm and %d of this node's %d volumes. Keep the archive secret: it has the swarm's secrets and keys.\n",
		r.Volumes, r.Volumes+r.Omitted)
	if r.Copies > 0 {
		fmt.Fprintf(c.Err, "It also has the volumes of services on other nodes: %s.\n", r.CopyNames)
	}
	if r.Superseded != "" {
		fmt.Fprintf(c.Err, "It leaves out this node's older copies from a restore, which \"%s volume rm\" deletes: %s.\n", c.Program(), r.Superseded)
	}
	if r.Ambiguous != "" {
		c.Warn([]string{fmt.Sprintf("several nodes have a volume of one name: %s. Those of other nodes are VOLUME.NODE in the archive, and after a restore", r.Ambiguous)})
	}
	if r.Lacking > 0 {
		c.Warn([]string{"the backup lacks volumes of other nodes: " + r.LackingNames})
	}
	if r.Locked {
		fmt.Fprintf(c.Err, "Restoring it takes the present unlock key: \"%s swarm unlock-key\".\n", c.Program())
	}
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
