package mirror

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/inode"
)

// What a file may not get.
const (
	lostOwner   = "the owner, whose ID is outside this machine's subordinate IDs"
	lostSpecial = "a socket or device"
)

// setMetadata gives an open entry of the parent its metadata. It sets the owner first, because that clears setuid bits
// and capabilities, and the mode after the attributes, because an ACL changes it.
func (t *tree) setMetadata(fd int, e *entry, isNew bool) error {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return os.NewSyscallError("stat", err)
	}
	otherOwner := st.Uid != e.uid || st.Gid != e.gid
	if otherOwner {
		if err := t.setOwner(fd, e); err != nil {
			return err
		}
	}
	if e.kind() != unix.S_IFLNK {
		if err := t.setAttributes(fd, e, isNew); err != nil {
			return err
		}
		if st.Mode != e.mode || otherOwner || len(e.attributes) > 0 {
			if err := chmod(fd, e.mode&0o7777); err != nil {
				return err
			}
		}
	}
	return inode.SetTimes(t.parent().fd, e.name, e.accessed, e.modified)
}

func chmod(fd int, mode uint32) error {
	err := unix.Fchmod(fd, mode)
	if errors.Is(err, unix.EBADF) { // of O_PATH
		err = unix.Chmod(inode.Path(fd), mode)
	}
	return os.NewSyscallError("chmod", err)
}

func (t *tree) setOwner(fd int, e *entry) error {
	err := unix.Fchownat(fd, "", int(e.uid), int(e.gid), unix.AT_SYMLINK_NOFOLLOW|unix.AT_EMPTY_PATH)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EPERM) || errors.Is(err, unix.EOVERFLOW) {
		return t.lose(lostOwner, join(t.parent().path, e.name))
	}
	return os.NewSyscallError("chown", err)
}

func (t *tree) setAttributes(fd int, e *entry, isNew bool) error {
	if !isNew {
		if err := removeAttributes(fd, e.attributes); err != nil {
			return err
		}
	}
	for name, value := range e.attributes {
		err := unix.Setxattr(inode.Path(fd), name, []byte(value), 0)
		// ext4 has this error for attributes that are too large, too.
		if err != nil && (!atomicfile.IsDiskFull(err) || freeBytes(fd) > 1<<20) {
			kind := "an extended attribute"
			if name == inode.AccessACL || name == inode.DefaultACL {
				kind = "an ACL"
			}
			err = t.lose(fmt.Sprintf("%s (%v)", kind, err), join(t.parent().path, e.name))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// removeAttributes removes the attributes of a file that are not wanted.
func removeAttributes(fd int, wanted map[string]string) error {
	present, err := inode.Attributes(fd)
	for name := range present {
		if _, ok := wanted[name]; !ok {
			_ = unix.Removexattr(inode.Path(fd), name) // a security module may insist on its label
		}
	}
	return err
}

// refuseLoss is the lose of a tree that has to equal its original.
func refuseLoss(what, _ string) error {
	remedy := "choose a node whose file system supports that"
	switch what {
	case lostOwner:
		remedy = `give the node's user subordinate IDs, as "ovnd doctor" explains`
	case lostSpecial:
		remedy = "delete the file"
	}
	return fmt.Errorf("the copy would lose %s: %s", what, remedy)
}

// losses counts the attributes that could not be copied, by kind.
type losses map[string]loss

type loss struct {
	first string // the path of a file
	count int
}

func (l losses) add(what, path string) error {
	l[what] = loss{first: cmp.Or(l[what].first, path), count: l[what].count + 1}
	return nil
}

// describe returns a line for each kind.
func (l losses) describe() (lines []string) {
	for _, what := range slices.Sorted(maps.Keys(l)) {
		line := what + ": " + quotePath(l[what].first)
		if more := l[what].count - 1; more > 0 {
			line += fmt.Sprintf(" and %d more", more)
		}
		lines = append(lines, line)
	}
	return lines
}

// quotePath returns a path for a message. In a copy, it is the path that containers see below their mount.
func quotePath(path string) string {
	if inner, ok := strings.CutPrefix(path, dataPath); ok {
		path = cmp.Or(inner, "/")
	}
	return fmt.Sprintf("%.300q", path)
}
