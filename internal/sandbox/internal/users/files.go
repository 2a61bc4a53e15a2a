package users

import (
	"errors"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/image/owners"
)

// maxInodes limits the owners that a container remembers for files that cannot have an attribute. Further files get their
// directory's owner.
const maxInodes = 1 << 20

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
	if !ok && c.server.isOnVolume(f) {
		return c.credentials().owner()
	}
	if ok || owners.HasAttribute(f.st.Mode) || f.at.path == "" {
		return o
	}
	above, _ := f.at.split()
	if dir, err := c.open(above, 0); err == nil {
		o, _ = owners.Get(inode.Path(dir))
	}
	return o
}

// isOwn reports whether a file is in the container's overlay, and not in a volume or another mount. The root of a
// build step may be a copy instead. Its whole file system then counts, because a step mounts no files of the user.
func (s *Server) isOwn(f *file) bool {
	var system unix.Statfs_t
	isOnRoot := unix.Fstatfs(f.fd, &system) == nil && system.Type == s.root.Type && system.Fsid == s.root.Fsid
	return isOnRoot && (system.Type == unix.OVERLAYFS_SUPER_MAGIC || s.cfg.isStep())
}

// isOnVolume reports whether a file is in a volume or a bind mount of a container that shows owners. Other containers and
// the machine's user create files there without recording an owner.
func (s *Server) isOnVolume(f *file) bool {
	var system unix.Statfs_t
	if !s.cfg.Owners || !s.cfg.HasVolumes || unix.Fstatfs(f.fd, &system) != nil || system.Type == unix.TMPFS_MAGIC {
		return false
	}
	return system.Type != s.root.Type || system.Fsid != s.root.Fsid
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
	if old, known := s.inodes[f.id()]; known && old == o || !known && len(s.inodes) == maxInodes {
		return nil
	}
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

// chown is fchownat(2). Without Mode.Owners it succeeds for each file that exists, and records only what a commit needs.
func (c *call) chown(arg fileArg, uid, gid uint64) result {
	shows := c.server.cfg.Owners
	f, err := c.find(arg)
	switch {
	case err != nil && c.leadsToProc(arg):
		return success
	case err != nil && (shows || !errors.Is(err, unix.EACCES)): // that one is the server's own
		return outcome(err)
	case !shows && (err != nil || !owners.HasAttribute(f.st.Mode) || !c.server.isOwn(f)):
		return success
	}
	old, caller := c.ownerOf(f), c.credentials()
	next := owners.Owner{UID: or(uint32(uid), old.UID), GID: or(uint32(gid), old.GID)}
	if !shows {
		if next != old && (caller.privileged() || next.UID == caller.user.files) {
			_ = c.server.setOwner(f, next) // the root may be read-only
		}
		return success
	}
	keepsUser := old.UID == caller.user.files && next.UID == old.UID
	ownGroup := next.GID == old.GID || caller.inGroup(next.GID)
	asksNothing := uint32(uid) == unchanged && uint32(gid) == unchanged && f.st.Mode&unix.S_ISUID == 0 // chown clears that bit
	if permitted := keepsUser && ownGroup; !permitted && !asksNothing && !caller.privileged() {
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

// leadsToProc reports whether a path leads to a descriptor of the caller, as a link to /dev/stderr does. The server
// cannot follow it.
func (c *call) leadsToProc(arg fileArg) bool {
	l, err := c.locate(arg)
	if err != nil {
		return false
	}
	l = c.followLinks(l)
	return strings.HasPrefix(l.path, "/proc/") || strings.HasPrefix(l.path, "/dev/fd/")
}

// access is faccessat2(2). It refuses access that the file's mode denies the caller, and leaves all other checks to the
// kernel.
func (c *call) access(arg fileArg, wanted uint64) result {
	caller := c.credentials()
	if arg.flags&unix.AT_EACCESS == 0 {
		caller.user.files, caller.group.files = caller.user.real, caller.group.real
	}
	if caller.user.files == 0 {
		return byKernel
	}
	f, err := c.find(arg)
	if err != nil || f.st.Mode&unix.S_IFMT == unix.S_IFSOCK || f.st.Mode&unix.S_IFMT == unix.S_IFCHR { // their creators are unknown
		return byKernel
	}
	allowed := f.st.Mode
	if owner := c.ownerOf(f); owner.UID == caller.user.files {
		allowed >>= 6
	} else if caller.inGroup(owner.GID) {
		allowed >>= 3
	}
	if uint32(wanted)&7&^allowed != 0 {
		return outcome(unix.EACCES)
	}
	return byKernel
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
