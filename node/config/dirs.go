package config

import (
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/disk/reserve"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/image"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/container"
)

// Folders are the directories of a running node.
type Folders struct {
	Paths
	// RunDir has the state of this run. It is StateDir, or a directory below it for an
	// ephemeral node.
	RunDir string
	// ImageDir has the images and the files of containers. Below Config.ImageDir it is a
	// directory of the node's own, because nodes of several machines may share that one.
	ImageDir string
	// Installation is an ID that is the same for all runs over one state directory.
	Installation string
	// Disk watches the disks of these directories.
	Disk *reserve.Watch

	cfg    *Config
	lock   *statedir.Lock
	user   userDirs    // private directories of all nodes of this user
	locked [2]*os.File // directories that systemd-tmpfiles must skip; nil: not locked
}

// imageDirPrefix begins the name of a node's directory below Config.ImageDir, and ephemeralSuffix ends that of an
// ephemeral node.
const imageDirPrefix, ephemeralSuffix = "ovnd-", "-ephemeral"

// OpenFolders creates and locks the node's directories, and hides them from tasks. If cfg has
// no host name or labels, it sets those of the last run. The caller must call Close.
func OpenFolders(cfg *Config, p Paths) (*Folders, error) {
	return openDirs(cfg, p, openUserDirs())
}

func openDirs(cfg *Config, p Paths, user userDirs) (*Folders, error) {
	last := p.OtherMachine()
	lock, err := lockDirs(p)
	if err != nil {
		return nil, err
	}
	if last != "" {
		cfg.Log.Warn("this node ran on another machine before: if that machine uses the same home directory, give each machine its own state directory with --state-dir", "machine", last)
	}
	f := &Folders{Paths: p, RunDir: cfg.runDir(p), ImageDir: cfg.runDir(p), cfg: cfg, lock: lock, user: user}
	if err := f.prepare(); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

func (f *Folders) prepare() (err error) {
	if err := f.discard(f.ephemeralDir()); err != nil {
		return err
	}
	if f.cfg.Ephemeral {
		atomicfile.SkipSyncs(f.StateDir)
	}
	if f.Installation, err = installationID(statedir.ID.In(f.StateDir), f.user.imageDirID(f.Paths)); err != nil {
		return err
	}
	if err := f.openImageDir(); err != nil {
		return err
	}
	f.Disk = reserve.NewWatch(f.StateDir, f.ImageDir)
	inode.StopInheritance(f.StateDir)
	inode.StopInheritance(f.ImageDir)
	if !reserve.Fill(f.StateDir) {
		f.cfg.Log.Warn(`the disk is full: free space, for example with "ovnd image prune"`, "directory", f.StateDir)
	}
	if !atomicfile.IsTemporary(f.StateDir) {
		reserve.HoldInodes(f.StateDir)
	}
	f.Protect()
	f.preventCleanup()
	return f.loadIdentity()
}

// CheckFolders returns the error with which [OpenFolders] would fail once the running node has ended, or else that
// call's directories. They are not locked, and must not be closed. A full disk is no error: a node starts on it.
func CheckFolders(cfg *Config, p Paths) (*Folders, error) {
	if err := reserve.NewWatch(p.StateDir).Check(); err != nil && !atomicfile.IsDiskFull(err) { // first, because it may have stalled
		return nil, err
	}
	if err := statedir.Paths(p).Prepare(); err != nil {
		return nil, err
	}
	f := &Folders{Paths: p, RunDir: cfg.runDir(p), ImageDir: cfg.runDir(p), cfg: cfg}
	for _, dir := range []string{p.StateDir, p.RuntimeDir} {
		if err := unix.Access(dir, unix.W_OK); err != nil {
			return nil, fmt.Errorf("directory %s cannot be written: %w", dir, err)
		}
	}
	if cfg.ImageDir == "" {
		return f, nil
	}
	id, _ := os.ReadFile(statedir.ID.In(p.StateDir)) // the start makes a new one
	if f.Installation = strings.TrimSpace(string(id)); f.Installation == "" {
		return f, nil
	}
	if f.ImageDir = f.lastingImageDir(); cfg.Ephemeral {
		f.ImageDir += ephemeralSuffix
	}
	return f, ownImageDir(f.ImageDir)
}

// lastingImageDir returns the directory below Config.ImageDir of a node that is not ephemeral.
func (f *Folders) lastingImageDir() string {
	return filepath.Join(f.cfg.ImageDir, imageDirPrefix+f.Installation[:min(len(f.Installation), 12)])
}

// openImageDir creates the node's directory below Config.ImageDir, if that is set.
func (f *Folders) openImageDir() error {
	if f.cfg.ImageDir == "" {
		return nil
	}
	dir := f.lastingImageDir()
	ephemeral := dir + ephemeralSuffix
	if statedir.IsOwn(ephemeral) {
		if err := f.discard(ephemeral); err != nil {
			return err
		}
	}
	if f.cfg.Ephemeral {
		dir = ephemeral
	}
	if atomicfile.IsTemporary(f.StateDir) {
		atomicfile.SkipSyncs(dir)
	}
	if err := atomicfile.MkdirWith(dir, ownImageDir); err != nil {
		return err
	}
	f.ImageDir = dir
	return nil
}

// discard removes a directory that an ephemeral node has left because it was killed. If some
// files cannot be removed, it moves them out of the way.
func (f *Folders) discard(dir string) error {
	err := removeTrees(dir)
	if err == nil {
		return nil
	}
	aside := dir + ".old-" + model.NewID()[:8]
	f.cfg.Log.Warn("cannot remove the files of an ephemeral node: they only take disk space", "directory", aside, "error", err)
	return atomicfile.Rename(dir, aside)
}

// Close unlocks the directories. It removes the state of an ephemeral node.
func (f *Folders) Close() {
	if f.cfg.Ephemeral {
		_ = removeTrees(f.RunDir, f.ImageDir) // the next start tries again
	}
	for _, dir := range f.locked {
		dir.Close() // nil only returns an error
	}
	atomicfile.ResumeSyncs(f.StateDir) // this process may run a lasting node here next
	atomicfile.ResumeSyncs(f.ImageDir)
	f.lock.Close()
}

// ClusterDir returns the directory of the control plane.
func (f *Folders) ClusterDir() string { return clusterDir(f.RunDir) }

// Private returns the directories that tasks must not see, inner ones first.
func (f *Folders) Private() []string { return f.user.private(f.Paths) }

// removeTrees removes the directories of an ephemeral node, including files that belong to other users of containers.
func removeTrees(dirs ...string) (err error) {
	var users image.Users
	if ids, err := container.FindIDs(); err == nil {
		users = ids
	}
	for _, dir := range slices.Compact(dirs) {
		err = errors.Join(err, statedir.Root.Clear(dir, func(path string) error { return image.RemoveTreeOf(users, path) }))
	}
	return err
}

// installationID reads the ID in a file. If that is missing or damaged, it generates one that begins with prefix.
func installationID(path, prefix string) (string, error) {
	const digits = 32
	data, _ := os.ReadFile(path) // Write reports a file that cannot be used
	id := strings.TrimSpace(string(data))
	if statedir.HasForeignText(path) {
		return id, nil // as earlier releases have taken it
	}
	if _, err := hex.DecodeString(id); err != nil || len(id) < digits {
		id = (prefix + model.NewID())[:digits]
	}
	if err := atomicfile.Write(path, []byte(id+"\n")); err != nil {
		return "", fmt.Errorf("state directory: %w", err)
	}
	return id, nil
}

// ownImageDir creates the node's directory below Config.ImageDir, or checks that it belongs to
// this user. Others may enter directories such as /var/tmp.
func ownImageDir(dir string) error {
	err := os.MkdirAll(filepath.Dir(dir), 0o755)
	if err == nil {
		err = os.Mkdir(dir, 0o700)
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("--image-dir: %w", err)
	}
	info, err := os.Lstat(dir)
	if err != nil {
		return fmt.Errorf("--image-dir: %w", err)
	}
	if st, ok := info.Sys().(*syscall.Stat_t); !info.IsDir() || !ok || int(st.Uid) != os.Geteuid() {
		return fmt.Errorf("--image-dir: %s is not a directory of this user: remove it, or choose another --image-dir", dir)
	}
	return os.Chmod(dir, 0o700)
}
