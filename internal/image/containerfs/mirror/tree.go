package mirror

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
)

// A tree writes entries below a root directory. It distrusts them: it opens one name at a time, and follows no link.
type tree struct {
	dirs []*directory // from the root to the directory of the latest entry
	// lose records an attribute that could not be copied. It returns nil if the copy may continue.
	lose func(what, path string) error
	// done closes a file or directory that has changed.
	done func(fd int)
}

// A directory gets its metadata when the tree leaves it, because new files change its time.
type directory struct {
	*entry   // nil for the root
	fd       int
	path     string
	changed  bool
	prepared bool // see touch
}

func newTree(root int, lose func(what, path string) error, done func(fd int)) *tree {
	return &tree{dirs: []*directory{{fd: root}}, lose: lose, done: done}
}

func (t *tree) parent() *directory { return t.dirs[len(t.dirs)-1] }

// seek makes the directory of an entry the parent, and returns the entry's path.
func (t *tree) seek(e *entry) (path string, err error) {
	if e.depth >= len(t.dirs) || !isName(e.name) {
		return "", fmt.Errorf("%.255q is in no directory of the volume", e.name)
	}
	if err := t.leave(e.depth); err != nil {
		return "", err
	}
	if path = join(t.parent().path, e.name); len(path) > maxPath {
		return "", inFile(path, fmt.Errorf("a path is limited to %d bytes", maxPath))
	}
	return path, nil
}

// leave completes the open directories whose entries have this depth or more.
func (t *tree) leave(depth int) error {
	for len(t.dirs) > depth+1 {
		d := t.parent()
		t.dirs = t.dirs[:len(t.dirs)-1]
		if !d.changed {
			closeFD(d.fd)
		} else if err := t.finish(d.fd, d.entry, false); err != nil {
			return inFile(d.path, err)
		}
	}
	return nil
}

// abandon closes the directories that an error has left open.
func (t *tree) abandon() {
	for _, d := range t.dirs[1:] {
		closeFD(d.fd)
	}
}

// touch returns the parent, before a change of its names.
func (t *tree) touch() int {
	d := t.parent()
	if !d.prepared {
		_ = unix.Removexattr(inode.Path(d.fd), inode.DefaultACL) // new files would inherit it; usually there is none
	}
	d.changed, d.prepared = true, true
	return d.fd
}

// create calls mknod for a name in the parent. It first removes any file of that name.
func (t *tree) create(name string, mknod func(dir int) error) error {
	dir := t.touch()
	err := mknod(dir)
	if errors.Is(err, unix.EEXIST) {
		if err = t.remove(name); err == nil {
			err = mknod(dir)
		}
	}
	return err
}

// remove removes a name of the parent, with all that is below it.
func (t *tree) remove(name string) error {
	dir, err := os.OpenRoot(inode.Path(t.touch()))
	if err != nil {
		return err
	}
	return cmp.Or(dir.RemoveAll(name), dir.Close())
}

// openFile opens a regular file for writing. The caller passes it to finish.
func (t *tree) openFile(e *entry, isNew bool) (fd int, err error) {
	const flags = unix.O_WRONLY | unix.O_NOFOLLOW | unix.O_CLOEXEC | unix.O_NONBLOCK
	if !isNew {
		fd, err = unix.Openat(t.parent().fd, e.name, flags, 0)
		return fd, os.NewSyscallError("open", err)
	}
	fd = -1
	err = t.create(e.name, func(dir int) (err error) {
		fd, err = unix.Openat(dir, e.name, flags|unix.O_CREAT|unix.O_EXCL, e.mode&0o777|0o600) //nolint:forbidigo // callers sync the whole tree
		return err
	})
	return fd, os.NewSyscallError("create", err)
}

// put writes an entry that is not a regular file.
func (t *tree) put(o op, e *entry) error {
	switch {
	case e.kind() == hardLink:
		return t.link(e)
	case e.kind() == unix.S_IFDIR:
		return t.enter(o, e)
	case o == opKeep:
		return nil
	}
	err := t.create(e.name, func(dir int) error {
		if e.kind() == unix.S_IFLNK {
			return unix.Symlinkat(e.target, dir, e.name)
		}
		return unix.Mknodat(dir, e.name, e.kind()|0o600, int(e.device))
	})
	if errors.Is(err, unix.EPERM) {
		return t.lose(lostSpecial, join(t.parent().path, e.name))
	}
	if err != nil {
		return os.NewSyscallError("create", err)
	}
	fd, err := openEntry(t.parent().fd, e.name, 0)
	if err != nil {
		return os.NewSyscallError("open", err)
	}
	defer closeFD(fd) // it is synced with its directory
	return t.setMetadata(fd, e, true)
}

func (t *tree) enter(o op, e *entry) error {
	if o == opCreate {
		if err := t.create(e.name, func(dir int) error { return unix.Mkdirat(dir, e.name, 0o700) }); err != nil {
			return os.NewSyscallError("mkdir", err)
		}
	}
	fd, err := openEntry(t.parent().fd, e.name, unix.S_IFDIR)
	if err != nil {
		return os.NewSyscallError("open", err)
	}
	t.dirs = append(t.dirs, &directory{entry: e, fd: fd, path: join(t.parent().path, e.name), changed: o != opKeep, prepared: o == opCreate})
	return nil
}

// link checks an existing link too, because the file of the first name may have been replaced.
func (t *tree) link(e *entry) error {
	from, base, err := t.openDirOf(e.target)
	if err != nil {
		return fmt.Errorf("it is a hard link to %.200q, which is not in the volume: %w", e.target, err)
	}
	defer closeFD(from)
	var first, this unix.Stat_t
	err = cmp.Or(unix.Fstatat(from, base, &first, unix.AT_SYMLINK_NOFOLLOW), unix.Fstatat(t.parent().fd, e.name, &this, unix.AT_SYMLINK_NOFOLLOW))
	if err == nil && first.Ino == this.Ino {
		return nil
	}
	return os.NewSyscallError("link", t.create(e.name, func(dir int) error { return unix.Linkat(from, base, dir, e.name, 0) }))
}

// openDirOf opens the directory of a path below the root.
func (t *tree) openDirOf(path string) (dir int, base string, err error) {
	dir, base = t.dirs[0].fd, "."
	for name := range strings.SplitSeq(path, "/") {
		next, err := unix.Openat(dir, base, unix.O_PATH|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
		if base != "." {
			closeFD(dir)
		}
		if err != nil || !isName(name) {
			closeFD(next)
			return -1, "", cmp.Or(err, error(unix.EINVAL))
		}
		dir, base = next, name
	}
	return dir, base, nil
}

// finish gives an open entry of the parent its metadata, and closes it.
func (t *tree) finish(fd int, e *entry, isNew bool) error {
	defer t.done(fd)
	return t.setMetadata(fd, e, isNew)
}
