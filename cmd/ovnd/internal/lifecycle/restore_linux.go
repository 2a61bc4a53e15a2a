package lifecycle

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/spf13/pflag"
	"golang.org/x/term"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/startup"
	"github.com/ovnd/ovnd/internal/cluster/backup"
	"github.com/ovnd/ovnd/node"
	"github.com/ovnd/ovnd/node/config"
)

// maxUnlockKey limits the file of --unlock-key-file, in bytes.
const maxUnlockKey = 1 << 10

// restoreFlags are the flags of `up` that restore a backup.
type restoreFlags struct{ file, keyFile string }

func (f *restoreFlags) add(flags *pflag.FlagSet) {
	startup.Declare(flags, flags.StringVar, &f.file, "restore", "", `Become the manager in this archive of "ovnd swarm backup" ("-" for the standard input)`+startup.NoVariable, startup.MembersOnly)
	flags.StringVar(&f.keyFile, "unlock-key-file", "", "File with the unlock key, to restore the backup of a swarm with autolock"+startup.NoVariable)
}

// run restores the backup, if there is one to restore. A supervisor starts a node in the foreground
// again and again with one command line, so there a swarm that exists is no error.
func (f *restoreFlags) run(ctx context.Context, u *upCall, cfg *config.Config, foreground bool) error {
	if f.file == "" {
		if f.keyFile != "" {
			return errors.New(`--unlock-key-file needs --restore: "ovnd swarm unlock" unlocks a node that runs`)
		}
		return nil
	}
	if cfg.JoinToken != "" || cfg.Ephemeral {
		return errors.New("--restore starts the swarm of the backup: leave out --join and --ephemeral")
	}
	if foreground && (config.Paths(u.Paths).HasSwarm() || os.Getenv(background.OutsideEnv) != "") {
		cfg.Log.Warn("ignoring --restore: this node has a state of its own", "state", u.Paths.StateDir)
		return nil
	}
	switch err := f.restore(ctx, u, cfg); {
	case errors.Is(err, node.ErrHasSwarm):
		return fmt.Errorf(`--restore: %w: "%[2]s up" starts it. To restore, choose another --state-dir, or run "%[2]s swarm leave --force" and "%[2]s down" first`, err, u.CLI.Program())
	case err != nil:
		return fmt.Errorf("--restore %s: %w", f.file, err)
	}
	u.CLI.Args = append(u.CLI.Args, "--restore=", "--unlock-key-file=") // for the node in the background, and its upgrades
	return nil
}

func (f *restoreFlags) restore(ctx context.Context, u *upCall, cfg *config.Config) error {
	options, _ := background.LoadOptions(u.Paths) // the call has read them before
	if config.Paths(u.Paths).HasSwarm() && options[startup.RestoreMark] == nil {
		return node.ErrHasSwarm
	}
	key, err := f.readKey()
	if err != nil {
		return fmt.Errorf("--unlock-key-file: %w", err)
	}
	archive := u.CLI.In
	if f.file != "-" {
		file, err := os.Open(f.file)
		if err != nil {
			return errors.Unwrap(err)
		}
		defer file.Close()
		archive = file
	}
	if file, ok := archive.(*os.File); ok && term.IsTerminal(int(file.Fd())) {
		return errors.New("this is a terminal: name a file, or redirect the input")
	}
	var head bytes.Buffer
	r, err := backup.NewReader(io.TeeReader(archive, &head))
	if err != nil {
		return err
	}
	if config.Paths(u.Paths).HasSwarm() && slices.Equal(options[startup.RestoreMark], markOf(&r.Manifest)) {
		fmt.Fprintf(u.CLI.Out, "An interrupted command has restored the swarm as of %s already.\n", r.Manifest.Created.Local().Format(time.DateTime))
		return nil
	}
	return u.restore(ctx, cfg, &r.Manifest, io.MultiReader(&head, archive), key)
}

func (f *restoreFlags) readKey() (string, error) {
	if f.keyFile == "" {
		return "", nil
	}
	file, err := os.Open(f.keyFile)
	if err != nil {
		return "", err
	}
	defer file.Close()
	key, err := io.ReadAll(io.LimitReader(file, maxUnlockKey))
	return string(key), err
}

// markOf returns the value of startup.RestoreMark for a backup.
func markOf(m *backup.Manifest) []string {
	return []string{m.NodeID, m.Created.UTC().Format(time.RFC3339Nano)}
}

// restore stores the options before the swarm, so that a power cut leaves no swarm without them.
func (u *upCall) restore(ctx context.Context, cfg *config.Config, m *backup.Manifest, archive io.Reader, unlockKey string) error {
	if config.Paths(u.Paths).HasSwarm() {
		return node.ErrHasSwarm
	}
	undo := u.RememberFirst()
	if _, running := u.Paths.Running(); !running {
		u.setDefaultIPv6(cfg, !m.LacksIPv6())
	}
	err := u.markRestore(m)
	var restored node.Restored
	if err == nil {
		restored, err = node.Restore(ctx, *cfg, archive, unlockKey)
	}
	if err != nil {
		undo()
		return err
	}
	tellRestored(u.CLI, restored)
	return nil
}

func (u *upCall) markRestore(m *backup.Manifest) error {
	if _, running := u.Paths.Running(); running || u.Paths.Prepare() != nil {
		return nil // the restore says what is wrong
	}
	options, err := background.LoadOptions(u.Paths)
	if err != nil {
		return err
	}
	options[startup.RestoreMark] = markOf(m)
	return options.Save(u.Paths)
}
