package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/pflag"
	"golang.org/x/term"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/node"
)

// maxUnlockKey limits the file of --unlock-key-file, in bytes.
const maxUnlockKey = 1 << 10

// restoreFlags are the flags of `up` that restore a backup.
type restoreFlags struct{ file, keyFile string }

func (f *restoreFlags) add(flags *pflag.FlagSet) {
	flags.StringVar(&f.file, "restore", "", `Become the manager in this archive of "ovnd swarm backup" ("-" for the standard input)`+startup.NoVariable)
	flags.StringVar(&f.keyFile, "unlock-key-file", "", "File with the unlock key, to restore the backup of a swarm with autolock"+startup.NoVariable)
}

// run restores the backup, if there is one to restore. A supervisor starts a node in the foreground
// again and again with one command line, so there a swarm that exists is no error.
func (f *restoreFlags) run(ctx context.Context, u *upCall, cfg *node.Config, foreground bool) error {
	if f.file == "" {
		if f.keyFile != "" {
			return errors.New(`--unlock-key-file needs --restore: "ovnd swarm unlock" unlocks a node that runs`)
		}
		return nil
	}
	if cfg.JoinToken != "" || cfg.Ephemeral {
		return errors.New("--restore starts the swarm of the backup: leave out --join and --ephemeral")
	}
	c, paths := u.CLI, node.Paths(u.Paths)
	hasState := paths.HasSwarm() || os.Getenv(background.OutsideEnv) != ""
	switch {
	case foreground && hasState:
		cfg.Log.Warn("ignoring --restore: this node has a state of its own", "state", paths.StateDir)
		return nil
	case paths.HasSwarm():
		return fmt.Errorf("--restore: %w: restore with another --state-dir, or run \"%[2]s swarm leave --force\" and \"%[2]s down\" first", node.ErrHasSwarm, c.Program())
	}
	restored, err := f.restore(ctx, c, cfg)
	if err != nil {
		return fmt.Errorf("--restore %s: %w", f.file, err)
	}
	tellRestored(c, restored)
	u.setDefaultIPv6(cfg, !restored.NoIPv6)
	c.Args = append(c.Args, "--restore=", "--unlock-key-file=") // for the node in the background, and its upgrades
	return nil
}

func (f *restoreFlags) restore(ctx context.Context, c *cli.CLI, cfg *node.Config) (none node.Restored, err error) {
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
	archive := c.In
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
