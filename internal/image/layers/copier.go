package layers

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/image/owners"
)

// CopyUp copies an open directory of the image into an open, empty directory, or completes
// a copy that was interrupted. It omits sockets and devices. It leaves this process in the root directory.
func CopyUp(from, to int, owners, sync bool) error {
	source, err := openRoot(from)
	if err != nil {
		return err
	}
	defer source.Close() //nolint:errcheck // a directory
	target, err := openRoot(to)
	if err != nil {
		return err
	}
	defer target.Close() //nolint:errcheck // a directory
	if wanted, err := needsCopy(target); err != nil || !wanted {
		return err
	}
	c := copier{from: source, to: target, owners: owners, sync: sync, replace: true, links: make(map[fileID]string)}
	if entries, err := readDir(source, "."); err != nil || len(entries) == 0 {
		return cmp.Or(err, c.copyAttributes("."))
	}
	return c.fillVolume()
}

// copyMarker is a file that a volume has until it has got all files of the image.
const copyMarker = ".ovnd-copying"

// needsCopy reports whether a volume is empty, or its copy was interrupted.
func needsCopy(volume *os.Root) (bool, error) {
	entries, err := readDir(volume, ".")
	return len(entries) == 0 || slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() == copyMarker }), err
}

// fillVolume copies all files, unless another container has done that meanwhile.
func (c *copier) fillVolume() error {
	dir, err := c.to.Open(".")
	if err != nil {
		return err
	}
	defer dir.Close()
	_ = unix.Flock(int(dir.Fd()), unix.LOCK_EX) // NFS cannot lock directories
	if wanted, err := needsCopy(c.to); err != nil || !wanted {
		return err
	}
	syncDir, syncTree := func() error { return atomicfile.SyncIn(c.to, ".") }, func() error { return atomicfile.SyncTree(c.to) }
	if !c.sync {
		syncDir = func() error { return nil }
		syncTree = syncDir
	}
	// Each step is on the disk before the next one begins. Files without the marker would pass for a complete copy. And a
	// marker that came back after a power cut would make the next start overwrite what the container has written.
	for _, step := range []func() error{
		func() error { return c.to.WriteFile(copyMarker, nil, 0o600) }, syncDir, //nolint:forbidigo // the next step syncs it
		func() error { return cmp.Or(c.contents("."), c.copyRights(".")) }, syncTree,
		func() error { return cmp.Or(c.to.Remove(copyMarker), c.copyAttributes(".")) }, syncDir,
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// copyRights gives a directory the owner and the mode of its original, but leaves it writable.
func (c *copier) copyRights(dir string) error {
	st, err := c.from.Stat(dir)
	if err != nil {
		return err
	}
	return errors.Join(c.owner(dir, st), c.to.Chmod(dir, mode(st)|0o700))
}

// openRoot opens a directory without its path: /proc may be missing.
func openRoot(dirFD int) (*os.Root, error) {
	if err := unix.Fchdir(dirFD); err != nil {
		return nil, os.NewSyscallError("fchdir", err)
	}
	root, err := os.OpenRoot(".")
	return root, errors.Join(err, unix.Chdir("/"))
}

// readDir is like fs.ReadDir, which refuses names that are not UTF-8.
func readDir(root *os.Root, dir string) ([]fs.DirEntry, error) {
	f, err := root.Open(dir)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return f.ReadDir(-1)
}

// A copier copies a tree. Hard links and holes stay. A program that changes a directory
// meanwhile, such as another container with the same volume, cannot lead it elsewhere.
type copier struct {
	from, to *os.Root
	owners   bool // keep them
	recorded bool // keep the attribute with the owner
	sync     bool // fillVolume waits for the disk
	replace  bool // entries of the source replace those of the target
	layers   bool // the source has whiteouts: see CopyTo
	links    map[fileID]string
}

type fileID struct{ dev, ino uint64 }

func (c *copier) copyDir(dir string) error {
	if err := c.contents(dir); err != nil {
		return err
	}
	return c.copyAttributes(dir) // last, because the permissions may forbid writing
}

func (c *copier) contents(dir string) error {
	entries, err := readDir(c.from, dir)
	if err != nil {
		return err
	}
	if c.layers {
		if entries, err = c.applyWhiteouts(entries, dir); err != nil {
			return err
		}
	}
	for _, e := range entries {
		if err := c.entry(filepath.Join(dir, e.Name())); err != nil {
			return err
		}
	}
	return nil
}

func (c *copier) copyAttributes(dir string) error {
	st, err := c.from.Stat(dir)
	if err != nil {
		return err
	}
	return c.attributes(dir, st)
}

func (c *copier) entry(name string) error {
	st, err := c.from.Lstat(name)
	if err != nil {
		return err
	}
	if c.replace {
		if err := c.makeRoom(name, st.IsDir()); err != nil {
			return err
		}
	}
	if first := c.earlierLink(name, st); first != "" {
		return c.to.Link(first, name)
	}
	switch st.Mode().Type() {
	case fs.ModeDir:
		err := c.to.Mkdir(name, 0o700)
		merges := c.replace && errors.Is(err, fs.ErrExist)
		if err != nil && !merges {
			return err
		}
		return c.copyDir(name)
	case fs.ModeSymlink:
		link, err := c.from.Readlink(name)
		if err != nil {
			return err
		}
		return errors.Join(c.to.Symlink(link, name), c.owner(name, st), c.times(name, st))
	case 0:
		return c.file(name, st)
	case fs.ModeNamedPipe:
		return c.fifo(name, st)
	}
	return nil
}

func (c *copier) fifo(name string, st fs.FileInfo) error {
	dir, err := c.to.Open(filepath.Dir(name))
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := unix.Mkfifoat(int(dir.Fd()), filepath.Base(name), 0o600); err != nil {
		return &fs.PathError{Op: "mkfifo", Path: name, Err: err}
	}
	return c.attributes(name, st)
}

// earlierLink returns the name under which a file with several hard links was copied, or "" if this is its first.
func (c *copier) earlierLink(name string, st fs.FileInfo) string {
	sys, ok := st.Sys().(*syscall.Stat_t)
	if !ok || sys.Nlink < 2 || st.Mode()&(fs.ModeDir|fs.ModeSocket|fs.ModeDevice) != 0 {
		return ""
	}
	key := fileID{sys.Dev, sys.Ino}
	first := c.links[key]
	c.links[key] = cmp.Or(first, name)
	return first
}

func (c *copier) file(name string, st fs.FileInfo) error {
	in, err := c.from.Open(name)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := c.to.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600) //nolint:forbidigo // callers sync the whole tree
	if err != nil {
		return err
	}
	// On file systems that support it, copy and original share their data until one is
	// changed.
	if unix.IoctlFileClone(int(out.Fd()), int(in.Fd())) != nil {
		err = inode.Copy(out, in, st.Size())
	}
	if err = errors.Join(err, out.Close()); err != nil {
		return err
	}
	return c.attributes(name, st)
}

// attributes sets owner, permissions, extended attributes and times of a copy to those of its original.
func (c *copier) attributes(name string, st fs.FileInfo) error {
	return errors.Join(c.owner(name, st), c.to.Chmod(name, mode(st)), c.extendedAttributes(name, st), c.times(name, st))
}

// extendedAttributes copies the extended attributes that the target accepts. A container starts without the others, as it does
// when its image is unpacked.
func (c *copier) extendedAttributes(name string, st fs.FileInfo) error {
	if st.Mode().Type() == fs.ModeNamedPipe {
		return nil
	}
	in, err := c.from.Open(name)
	if err != nil {
		return err
	}
	defer in.Close()
	attributes, err := inode.Attributes(int(in.Fd()))
	mayHaveOwner := c.recorded && st.IsDir() // from a lower layer
	if err != nil || len(attributes) == 0 && !mayHaveOwner {
		return err
	}
	out, err := c.to.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer out.Close()
	if mayHaveOwner {
		_ = unix.Fremovexattr(int(out.Fd()), owners.Attribute)
	}
	for key, value := range attributes {
		if !strings.HasPrefix(key, "user.overlay.") && (key != owners.Attribute || c.recorded) {
			_ = unix.Fsetxattr(int(out.Fd()), key, []byte(value), 0)
		}
	}
	return nil
}

// times does not follow a symbolic link.
func (c *copier) times(name string, st fs.FileInfo) error {
	dir, err := c.to.OpenFile(filepath.Dir(name), unix.O_PATH|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer dir.Close()
	return inode.SetTimes(int(dir.Fd()), filepath.Base(name), st.ModTime(), st.ModTime())
}

func (c *copier) owner(name string, st fs.FileInfo) error {
	sys, ok := st.Sys().(*syscall.Stat_t)
	if !c.owners || !ok {
		return nil
	}
	return c.to.Lchown(name, int(sys.Uid), int(sys.Gid))
}

// mode returns the permissions with setuid, setgid and sticky bit.
func mode(st fs.FileInfo) fs.FileMode {
	return st.Mode() & (fs.ModePerm | fs.ModeSetuid | fs.ModeSetgid | fs.ModeSticky)
}
