package users

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/owners"
)

func (f *file) id() fileID { return fileID{f.st.Dev, f.st.Ino, f.st.Mode & unix.S_IFMT} }

// ownerOf returns the emulated owner of a file.
func (c *call) ownerOf(f *file) owners.Owner {
	if owners.HasAttribute(f.st.Mode) {
		if o, ok := owners.Get(inode.Path(f.fd)); ok {
			return o
		}
	}
	c.server.mu.Lock()
	o, ok := c.server.inodes[f.id()]
	c.server.mu.Unlock()
	if ok || owners.HasAttribute(f.st.Mode) || f.at.path == "" {
		return o
	}
	above, _ := f.at.split()
	if dir, err := c.open(above, 0); err == nil {
		o, _ = owners.Get(inode.Path(dir))
	}
	return o
}

// isOwn reports whether a file is in the container's overlay, and not in a volume or another mount.
func (s *Server) isOwn(f *file) bool {
	var system unix.Statfs_t
	return unix.Fstatfs(f.fd, &system) == nil && system.Type == unix.OVERLAYFS_SUPER_MAGIC && system.Fsid == s.root.Fsid
}

// setOwner records the owner of a file. If the file cannot have the attribute, the server remembers it.
func (s *Server) setOwner(f *file, o owners.Owner) error {
	if owners.HasAttribute(f.st.Mode) {
		if err := owners.Set(inode.Path(f.fd), o); !errors.Is(err, unix.ENOTSUP) { // a tmpfs before Linux 6.6
			return err
		}
	}
	if err := unix.Fstat(f.fd, &f.st); err != nil { // a copy-up may have changed its inode
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inodes[f.id()] = o
	if !s.isOwn(f) {
		return nil
	}
	return owners.WriteInode(s.cfg.Inodes, f.st.Ino, o)
}

// stat is fstatat(2). The kernel answers for root's files, and explains errors.
func (c *call) stat(arg fileArg, addr uint64) result {
	f, err := c.find(arg)
	if err != nil {
		return byKernel
	}
	o := c.ownerOf(f)
	if o == owners.Root {
		return byKernel
	}
	f.st.Uid, f.st.Gid = o.UID, o.GID
	return outcome(c.write(addr, encodeStat(c.abi, &f.st)))
}

// statx is like stat.
func (c *call) statx(arg fileArg, mask, addr uint64) result {
	f, err := c.find(arg)
	if err != nil {
		return byKernel
	}
	var st unix.Statx_t
	o := c.ownerOf(f)
	if o == owners.Root || unix.Statx(f.fd, "", unix.AT_EMPTY_PATH, int(uint32(mask)), &st) != nil {
		return byKernel
	}
	st.Uid, st.Gid = o.UID, o.GID
	return outcome(c.write(addr, bytesOf(&st)))
}

// chown is fchownat(2). Outside of build steps it always succeeds, and records only what a commit needs.
func (c *call) chown(arg fileArg, uid, gid uint64) result {
	step := c.server.cfg.Step
	f, err := c.find(arg)
	switch {
	case step && errors.Is(err, unix.ELOOP): // behind a magic link, such as /dev/stdout
		return success
	case step && err != nil:
		return outcome(err)
	case !step && (err != nil || !owners.HasAttribute(f.st.Mode) || !c.server.isOwn(f)):
		return success
	}
	old, caller := c.ownerOf(f), c.credentials()
	next := owners.Owner{UID: or(uint32(uid), old.UID), GID: or(uint32(gid), old.GID)}
	if !step {
		if next != old && (caller.privileged() || next.UID == caller.user.files) {
			_ = c.server.setOwner(f, next) // the root may be read-only
		}
		return success
	}
	keepsUser := old.UID == caller.user.files && next.UID == old.UID
	ownGroup := next.GID == old.GID || caller.inGroup(next.GID)
	if permitted := keepsUser && ownGroup; !permitted && !caller.privileged() {
		return outcome(unix.EPERM)
	}
	// This clears set-user-ID bits and capabilities, and fails on a read-only mount. Devices are the machine's.
	if err := unix.Fchownat(f.fd, "", -1, -1, unix.AT_EMPTY_PATH); err != nil && f.st.Mode&unix.S_IFMT != unix.S_IFCHR {
		return outcome(err)
	}
	if next == old && owners.HasAttribute(f.st.Mode) {
		return success
	}
	return outcome(c.server.setOwner(f, next))
}

// claim gives a file to the user who makes it set-user-ID or set-group-ID, unless it has an owner. A commit would
// otherwise make it root's.
func (c *call) claim(arg fileArg) result {
	f, err := c.find(arg)
	if err != nil || f.st.Mode&unix.S_IFMT != unix.S_IFREG || !c.server.isOwn(f) {
		return byKernel
	}
	if caller := c.credentials(); !caller.privileged() && c.ownerOf(f) == owners.Root {
		if err := c.server.setOwner(f, caller.owner()); err != nil {
			return outcome(err)
		}
	}
	return byKernel
}
