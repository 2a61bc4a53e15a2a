package shim

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
)

// runDir has the sockets of the machine's daemons: container engines, D-Bus, systemd and its resolver, SSH agents.
const runDir = "/run"

// confineCommand hides the sockets through which a command could bypass its allowlist: the directories of the user's nodes,
// and the sockets below /run except kept. It does nothing if private is empty.
func confineCommand(private []string, kept string) error {
	if len(private) == 0 {
		return nil
	}
	if err := cover(private); err != nil {
		return err
	}
	return hideSockets(runDir, kept)
}

// hideSockets mounts /dev/null on each socket below dir, except kept. The other files stay, because programs and their
// settings may be there. It does not enter mounted disks, such as those below /run/media.
func hideSockets(dir, kept string) error {
	var root unix.Stat_t
	if err := unix.Stat(dir, &root); err != nil {
		return nil // the machine has none
	}
	return filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		switch {
		case err != nil: // it is not readable, or has just been removed
			return nil
		case e.IsDir() && !isRuntimeFiles(path, root.Dev):
			return fs.SkipDir
		case e.IsDir(), !isSocket(path), inode.SameFile(path, kept): // shells name the newest login's agent by a symbolic link
			return nil
		}
		if err := mount(os.DevNull, path, "", unix.MS_BIND, ""); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("hide a socket of the machine: %w", err)
		}
		return nil
	})
}

// isSocket does not trust a directory's entry: a socket that is mounted into a container is a plain file there.
func isSocket(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.Mode().Type() == fs.ModeSocket
}

// isRuntimeFiles reports whether a directory is on the device of /run, or in memory.
func isRuntimeFiles(dir string, device uint64) bool {
	var file unix.Stat_t
	var system unix.Statfs_t
	if unix.Stat(dir, &file) != nil {
		return false
	}
	return file.Dev == device || unix.Statfs(dir, &system) == nil && system.Type == unix.TMPFS_MAGIC
}
