package users

import (
	"errors"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/image/owners"
)

// The server creates the files that do not belong to root, because it learns nothing of the calls that the kernel executes.
// If the file exists, or its directory cannot be opened, the kernel executes the call and gives its own answer.

// A newFile is a file to create.
type newFile struct {
	dir   *file
	name  string
	owner owners.Owner
}

// plan returns the file that a call would create, or nil if the kernel has to answer.
func (c *call) plan(l location, name string) *newFile {
	dir, err := c.findAt(l, 0)
	if err != nil || name == "" || c.server.isOnVolume(dir) && !hasOwner(dir) {
		return nil
	}
	if name != "." && unix.Fstatat(dir.fd, name, new(unix.Stat_t), unix.AT_SYMLINK_NOFOLLOW) == nil {
		return nil
	}
	n := &newFile{dir: dir, name: name, owner: c.credentials().owner()}
	if dir.st.Mode&unix.S_ISGID != 0 {
		n.owner.GID = c.ownerOf(dir).GID
	}
	return n
}

func hasOwner(f *file) bool {
	_, recorded := owners.Get(inode.Path(f.fd))
	return recorded
}

func (c *call) planEntry(arg fileArg) *newFile {
	l, err := c.locate(arg)
	if err != nil {
		return nil
	}
	return c.plan(l.split())
}

// finish gives a created file its owner, and its mode less the caller's umask.
func (c *call) finish(f *file, o owners.Owner, mode uint64) error {
	if err := c.server.setOwner(f, o); err != nil || f.st.Mode&unix.S_IFMT == unix.S_IFLNK {
		return err
	}
	umask, err := statusField(c.PID, "Umask", 8)
	if err != nil {
		return err
	}
	inherited := f.st.Mode & unix.S_ISGID // by a directory
	return unix.Chmod(inode.Path(f.fd), uint32(mode)&0o7777&^umask|inherited)
}

// createEntry creates a file that the caller does not open.
func (c *call) createEntry(n *newFile, mode uint64, create func() error) result {
	if err := c.hold(); err != nil {
		return outcome(err)
	}
	if err := create(); err != nil {
		return outcome(err)
	}
	f, err := c.findAt(location{base: n.dir.fd, path: n.name}, unix.AT_SYMLINK_NOFOLLOW)
	if err != nil {
		return success // another process has removed it
	}
	return outcome(c.finish(f, n.owner, mode))
}

// create is openat(2) with O_CREAT or O_TMPFILE.
func (c *call) create(arg fileArg, flags, mode uint64) result {
	l, err := c.locate(arg)
	if err != nil {
		return byKernel
	}
	return c.createAt(l, flags, mode)
}

// openat2 is like create, with the caller's limits on the resolution of the path.
func (c *call) openat2(a arguments) result {
	var how unix.OpenHow
	if a[3] < unix.SizeofOpenHow || c.read(a[2], bytesOf(&how)) != nil || how.Flags&creates == 0 {
		return byKernel
	}
	l, err := c.locate(at(a[0], a[1], 0))
	if err != nil {
		return byKernel
	}
	if how.Resolve&(unix.RESOLVE_IN_ROOT|unix.RESOLVE_BENEATH) != 0 {
		dir, err := c.locate(descriptor(a[0]))
		if err != nil {
			return byKernel
		}
		l.base, l.resolve = dir.base, dir.resolve
	}
	l.resolve |= how.Resolve &^ resolveCached
	if how.Resolve != 0 {
		how.Flags |= unix.O_NOFOLLOW // followLinks knows no such limits
	}
	return c.createAt(l, how.Flags, how.Mode)
}

// resolveCached is RESOLVE_CACHED of openat2(2).
const resolveCached = 0x20

func (c *call) createAt(l location, flags, mode uint64) result {
	if flags&unix.O_PATH != 0 {
		return byKernel
	}
	if flags&(unix.O_EXCL|unix.O_NOFOLLOW) == 0 {
		l = c.followLinks(l) // a dangling one creates its target
	}
	var n *newFile
	own := int(int32(flags)) | unix.O_CLOEXEC
	switch {
	case flags&unix.O_CREAT == 0:
		n = c.plan(l, ".")
	case !strings.HasSuffix(l.path, "/"):
		n = c.plan(l.split())
		own |= unix.O_EXCL
	}
	if n == nil || n.owner == owners.Root {
		return byKernel
	}
	if err := c.hold(); err != nil {
		return outcome(err)
	}
	fd, err := c.keep(unix.Openat(n.dir.fd, n.name, own, 0o600))
	switch {
	case err != nil && !c.held:
		return byKernel
	case errors.Is(err, unix.EEXIST) && n.name != ".": // another process was faster: the thread repeats its call
		return outcome(errInterrupted)
	case err != nil:
		return outcome(err)
	}
	return c.handOver(n, &file{fd: fd}, flags, mode)
}

// handOver finishes a file that the server has created, and gives the caller a descriptor of it.
func (c *call) handOver(n *newFile, f *file, flags, mode uint64) result {
	if err := unix.Fstat(f.fd, &f.st); err != nil {
		return outcome(err)
	}
	if err := c.finish(f, n.owner, mode); err != nil {
		return outcome(err)
	}
	added, err := c.give(f.fd, flags)
	if err == nil {
		return value(uint32(added))
	}
	if flags&unix.O_EXCL != 0 {
		_ = unix.Unlinkat(n.dir.fd, n.name, 0) // so that the next attempt can succeed; a file of O_TMPFILE has no name
	}
	return outcome(err)
}

func (c *call) mkdir(arg fileArg, mode uint64) result {
	n := c.planEntry(arg)
	if n == nil || n.owner == owners.Root {
		return byKernel
	}
	return c.createEntry(n, mode&^setID, func() error { return unix.Mkdirat(n.dir.fd, n.name, 0o700) })
}

// symlink creates root's links too, which would otherwise seem to belong to their directory's owner.
func (c *call) symlink(targetAddr uint64, arg fileArg) result {
	target, err := c.text(targetAddr)
	n := c.planEntry(arg)
	if err != nil || n == nil {
		return byKernel
	}
	return c.createEntry(n, 0, func() error { return unix.Symlinkat(target, n.dir.fd, n.name) })
}

// mknod creates FIFOs and regular files.
func (c *call) mknod(arg fileArg, mode uint64) result {
	n := c.planEntry(arg)
	if n == nil {
		return byKernel
	}
	return c.createEntry(n, mode, func() error { return unix.Mknodat(n.dir.fd, n.name, uint32(mode)&unix.S_IFMT|0o600, 0) })
}
