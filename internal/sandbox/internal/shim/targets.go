package shim

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
)

// targets creates mount points for a task's mounts and files where the host has none.
// It creates them in a private copy of the nearest existing directory, which has links to
// the directory's other entries, and not on the host. The exception are directories to which
// the user can write: missing mount points are created there.
type targets struct {
	base string // in staging, for the copies
	tmp  int    // the host's /tmp, detached; -1: not needed
	root string // of a private root directory, empty without one
	made int
	all  bool // no directory is the user's own: that of root

	sources []mountSource // of the mounts, on the host
}

// A mountSource is a detached copy of a mount's source, because staging or a private
// copy of a directory may cover the original.
type mountSource struct {
	fd    int
	isDir bool // the target must be a directory, too
	entry *entrySource
}

func (s *mountSource) close() {
	_ = unix.Close(s.fd)
	if s.entry != nil {
		_ = unix.Close(s.entry.link)
	}
}

func openSource(path string) (s mountSource, err error) {
	st, err := os.Stat(path)
	if err != nil {
		return s, err
	}
	s.isDir = st.IsDir()
	s.fd, err = unix.OpenTree(unix.AT_FDCWD, path, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE)
	if err != nil {
		return s, &fs.PathError{Op: "open_tree", Path: path, Err: err}
	}
	return s, nil
}

// newTargets returns the targets for cfg. Call it before staging is mounted.
func newTargets(cfg *config) (*targets, error) {
	ts := &targets{base: filepath.Join(staging, "targets"), tmp: -1, all: cfg.Root}
	t := cfg.Task
	if t == nil {
		return ts, confineCommand(cfg.Spec.Private, cfg.Spec.KeptSocket)
	}
	ts.sources = make([]mountSource, len(t.Mounts))
	cfg.Dir = cmp.Or(visibleMountPoint(t, cfg.Dir), cfg.Dir) // of a private directory the task sees only the empty cover
	if err := errors.Join(ts.openSources(t, true), cover(t.Private), ts.openSources(t, false)); err != nil {
		return nil, err
	}
	if !wantsRoot(t) {
		return ts, nil
	}
	tmp, err := openSource(staging)
	if err != nil {
		return nil, fmt.Errorf("keep %s for a private root directory: %w", staging, err)
	}
	ts.tmp = tmp.fd
	return ts, nil
}

// openSources opens the sources of either the private mounts or the other mounts.
func (ts *targets) openSources(t *protocol.Task, private bool) (err error) {
	for i, m := range t.Mounts {
		if isPrivate(t, m.Source) != private {
			continue
		}
		if ts.sources[i], err = openSource(m.Source); err != nil {
			return fmt.Errorf("bind mount on %s: %w", m.Target, err)
		}
		if m.Entry != "" {
			ts.sources[i].isDir = false
			ts.sources[i].entry = &entrySource{link: -1, mountPoint: visibleMountPoint(t, m.Source)}
		}
	}
	return nil
}

// wantsRoot reports whether a mount point directly below / is needed.
func wantsRoot(t *protocol.Task) bool {
	top := func(path string) bool {
		name, _, _ := strings.Cut(strings.TrimPrefix(filepath.Clean(path), "/"), "/")
		_, err := os.Stat("/" + name)
		return err != nil
	}
	for _, m := range t.Mounts {
		if top(m.Target) {
			return true
		}
	}
	for _, f := range t.Files {
		if top(f.Target) {
			return true
		}
	}
	return false
}

// make creates path, a directory or an empty file, unless it exists. It returns the path
// at which it can be found until finish changes to the private root directory.
func (ts *targets) make(path string, isDir bool) (string, error) {
	path = filepath.Join("/", path)
	if err := container.CheckTarget(path); err != nil {
		return "", err
	}
	if _, err := os.Stat(path); err == nil {
		return ts.inRoot(path), nil
	}
	above := filepath.Dir(path)
	for {
		st, err := os.Stat(ts.inRoot(above))
		if err == nil && st.IsDir() {
			break
		}
		if err == nil || !errors.Is(err, fs.ErrNotExist) {
			return "", errors.Join(err, fmt.Errorf("%s is not a directory", above))
		}
		above = filepath.Dir(above)
	}
	if err := ts.privateCopy(above); err != nil {
		return "", fmt.Errorf("make a private %s: %w", above, err)
	}
	path = ts.inRoot(path)
	if isDir {
		return path, os.MkdirAll(path, 0o755)
	}
	return path, emptyFile(path)
}

// inRoot returns the present location of a path.
func (ts *targets) inRoot(path string) string { return filepath.Join(ts.root, path) }

// privateCopy makes sure that new entries can be created in dir.
func (ts *targets) privateCopy(dir string) error {
	private, err := sameDevice(ts.inRoot(dir), staging)
	if err != nil || private {
		return err
	}
	if !ts.all && unix.Access(ts.inRoot(dir), unix.W_OK) == nil {
		return nil
	}
	if dir == "/" {
		return ts.privateRoot()
	}
	ts.made++
	copied := filepath.Join(ts.base, fmt.Sprint(ts.made))
	if err := os.MkdirAll(copied, 0o755); err != nil {
		return err
	}
	original := ts.inRoot(dir)
	entries, err := os.ReadDir(original)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if err := linkOriginal(original, copied, hidden, e); err != nil {
			return err
		}
	}
	return coverWith(original, copied)
}

func sameDevice(a, b string) (bool, error) {
	var sa, sb unix.Stat_t
	if err := errors.Join(unix.Stat(a, &sa), unix.Stat(b, &sb)); err != nil {
		return false, err
	}
	return sa.Dev == sb.Dev, nil
}

// privateRoot creates a directory in memory with all entries of /, including the present
// mounts.
func (ts *targets) privateRoot() error {
	root := filepath.Join(ts.base, "root")
	if err := os.MkdirAll(root, 0o755); err != nil {
		return err
	}
	if err := mount(root, root, "", unix.MS_BIND, ""); err != nil {
		return err
	}
	entries, err := os.ReadDir("/")
	if err != nil {
		return err
	}
	for _, e := range entries {
		if err := ts.bindTop(root, e); err != nil {
			return err
		}
	}
	ts.root = root
	return nil
}

func (ts *targets) bindTop(root string, e fs.DirEntry) error {
	from, to := filepath.Join("/", e.Name()), filepath.Join(root, e.Name())
	if e.Type()&fs.ModeSymlink != 0 {
		link, err := os.Readlink(from)
		if err != nil {
			return err
		}
		return os.Symlink(link, to)
	}
	if !e.IsDir() {
		if err := emptyFile(to); err != nil {
			return err
		}
		return mount(from, to, "", unix.MS_BIND, "")
	}
	if err := os.Mkdir(to, 0o755); err != nil {
		return err
	}
	if from == staging {
		return attachMount(ts.tmp, to)
	}
	return mount(from, to, "", unix.MS_BIND|unix.MS_REC, "")
}

// attachMount mounts a copy from openSource. It follows a target that is a symbolic link,
// such as /var/run on most systems.
func attachMount(fd int, target string) error {
	if err := unix.MoveMount(fd, "", unix.AT_FDCWD, target, unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_SYMLINKS); err != nil {
		return &fs.PathError{Op: "move_mount", Path: target, Err: err}
	}
	return nil
}

// finish unmounts staging and changes to the private root directory, if there is one.
func (ts *targets) finish() error {
	if ts.tmp >= 0 {
		defer func() { _ = unix.Close(ts.tmp) }()
	}
	if ts.root == "" {
		if err := unix.Unmount(staging, unix.MNT_DETACH); err != nil {
			return fmt.Errorf("unmount private files: %w", err)
		}
		return nil
	}
	// The old root directory covers the new one, pivot_root(2).
	if err := os.Chdir(ts.root); err != nil {
		return err
	}
	if err := unix.PivotRoot(".", "."); err != nil {
		return fmt.Errorf("change to a private root directory: %w", err)
	}
	if err := unix.Unmount(".", unix.MNT_DETACH); err != nil {
		return fmt.Errorf("unmount the host's root directory: %w", err)
	}
	return os.Chdir("/")
}
