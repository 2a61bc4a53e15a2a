package users

import (
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/owners"
)

// The server creates the files that do not belong to root, because it learns nothing of the calls that the kernel executes.
// If that fails, mostly because the file exists, the kernel executes the call and gives its own answer.

// A newFile is a file to create.
type newFile struct {
	dir   *file
	name  string
	owner owners.Owner
}

// plan returns the file that a call would create, or nil after an error.
func (c *call) plan(l location, name string) *newFile {
	dir, err := c.findAt(l, 0)
	if err != nil || name == "" {
		return nil
	}
	n := &newFile{dir: dir, name: name, owner: c.credentials().owner()}
	if dir.st.Mode&unix.S_ISGID != 0 {
		n.owner.GID = c.ownerOf(dir).GID
	}
	return n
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

// finishEntry is finish for a file that the server has not opened.
func (c *call) finishEntry(n *newFile, mode uint64) result {
	f, err := c.findAt(location{base: n.dir.fd, path: n.name}, unix.AT_SYMLINK_NOFOLLOW)
	if err != nil {
		return success // another process has removed it
	}
	return outcome(c.finish(f, n.owner, mode))
}

// create is openat(2) with O_CREAT or O_TMPFILE.
func (c *call) create(arg fileArg, flags, mode uint64) result {
	l, err := c.locate(arg)
	if err != nil || flags&unix.O_PATH != 0 {
		return byKernel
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
	fd, err := c.keep(unix.Openat(n.dir.fd, n.name, own, 0o600))
	f := &file{fd: fd}
	if err != nil || unix.Fstat(fd, &f.st) != nil {
		return byKernel
	}
	if err := c.finish(f, n.owner, mode); err != nil {
		return outcome(err)
	}
	added, err := ioctl(c.server.listener, unix.SECCOMP_IOCTL_NOTIF_ADDFD, &addedFD{ID: c.ID, Source: uint32(fd), NewFDFlags: uint32(flags & unix.O_CLOEXEC)})
	if err != nil {
		return outcome(err)
	}
	return value(uint32(added))
}

func (c *call) mkdir(arg fileArg, mode uint64) result {
	n := c.planEntry(arg)
	if n == nil || n.owner == owners.Root || unix.Mkdirat(n.dir.fd, n.name, 0o700) != nil {
		return byKernel
	}
	return c.finishEntry(n, mode&^setID)
}

// symlink creates root's links too, which would otherwise count as those of their directory's owner.
func (c *call) symlink(targetAddr uint64, arg fileArg) result {
	target, err := c.text(targetAddr)
	n := c.planEntry(arg)
	if err != nil || n == nil || unix.Symlinkat(target, n.dir.fd, n.name) != nil {
		return byKernel
	}
	return c.finishEntry(n, 0)
}

// mknod creates FIFOs and regular files.
func (c *call) mknod(arg fileArg, mode uint64) result {
	n := c.planEntry(arg)
	if n == nil || unix.Mknodat(n.dir.fd, n.name, uint32(mode)&unix.S_IFMT|0o600, 0) != nil {
		return byKernel
	}
	return c.finishEntry(n, mode)
}
