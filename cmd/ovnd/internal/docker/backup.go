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

Volumes of this node are included on request. Containers that may write to them
are paused while they are copied. Images are not included.`,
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
	flags.BoolVar(&req.AllVolumes, "volumes", false, "Include all named volumes of this node")
	flags.StringSliceVar(&req.Volumes, "volume", nil, "Include this volume; repeat for more")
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
	fmt.Fprintf(c.Err, "Backed up the swarm and %d of this node's %d volumes. Keep the archive secret: it has the swarm's secrets and keys.\n",
		result.Volumes, result.Volumes+result.Omitted)
	if result.Elsewhere > 0 {
		c.Warn([]string{fmt.Sprintf("the backup lacks the volumes of other nodes: %s. Stop the service, and run there: %s container run --rm -v NAME:/from alpine tar -C /from -c . >NAME.tar",
			result.ElsewhereNames, c.Program())})
	}
	if result.Locked {
		fmt.Fprintf(c.Err, "Restoring it takes the present unlock key: \"%s swarm unlock-key\".\n", c.Program())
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
