// Package owners records the owners of a container's files on a machine where all files belong to one user ID.
//
// A regular file or directory has its owner in an extended attribute, which an overlay's copy-up keeps. Without
// the attribute it is root's. Linux allows no such attribute on symbolic links and FIFOs: they count as
// files of their directory's owner, unless a [Table] knows better.
//
// In the image that commit makes, a new file belongs to the container's user. But if the last su or gosu switched to
// another user, new files in that user's directories belong to that user.
package owners

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	// Attribute has a file's owner, as UID:GID.
	Attribute = "user.ovnd.owner"
	// Switched is an attribute of a container's root directory. It has the user to which a replacement of su or
	// gosu has changed last.
	Switched = "user.ovnd.switched"
	// InodesFile is in the directory of a build step, or of a container with [EmulateAll]. It lists the owners of inodes that cannot have the attribute.
	InodesFile = "inode-owners"
)

// An Owner is a user and a group. The zero value is root.
type Owner struct{ UID, GID uint32 }

// Root owns the files without a recorded owner.
var Root Owner

func (o Owner) String() string { return fmt.Sprintf("%d:%d", o.UID, o.GID) }

// Parse is the reverse of String.
func Parse(text string) (o Owner, ok bool) {
	user, group, _ := strings.Cut(text, ":")
	uid, uidErr := strconv.ParseUint(user, 10, 32)
	gid, gidErr := strconv.ParseUint(group, 10, 32)
	if uidErr != nil || gidErr != nil {
		return Root, false
	}
	return Owner{uint32(uid), uint32(gid)}, true
}

// Get returns the recorded owner of a file. It follows a symbolic link, so path may be one of /proc/self/fd.
func Get(path string) (o Owner, recorded bool) { return Read(path, Attribute) }

// Read is like Get for another attribute.
func Read(path, attribute string) (o Owner, recorded bool) {
	var value [len("4294967295:4294967295")]byte
	n, err := unix.Getxattr(path, attribute, value[:])
	if err != nil {
		return Root, false
	}
	return Parse(string(value[:n]))
}

// Set records the owner of a regular file or directory, also of a read-only one. It follows a symbolic link.
func Set(path string, o Owner) error {
	err := unix.Setxattr(path, Attribute, []byte(o.String()), 0)
	var st unix.Stat_t
	if !errors.Is(err, unix.EACCES) || unix.Stat(path, &st) != nil {
		return err
	}
	mode := st.Mode & 0o7777
	if err := unix.Chmod(path, mode|unix.S_IWUSR); err != nil {
		return err
	}
	return errors.Join(unix.Setxattr(path, Attribute, []byte(o.String()), 0), unix.Chmod(path, mode))
}

// HasAttribute reports whether a file with this mode of stat(2) can have the attribute.
func HasAttribute(mode uint32) bool {
	return mode&unix.S_IFMT == unix.S_IFREG || mode&unix.S_IFMT == unix.S_IFDIR
}

// A Table holds the owners of a container's changed files, beyond their attributes.
type Table struct {
	// Real means that the container has several user IDs, so that stat(2) is right.
	Real bool
	// Exact means that each new file has got its attribute, as in a build step. Otherwise User has created
	// the files without one.
	Exact bool
	User  Owner
	// Paths has owners that precede all others, by absolute path. NewDirs, if not nil, owns the other new directories.
	Paths   map[string]Owner
	NewDirs *Owner
	// Inodes has the owners of symbolic links and FIFOs.
	Inodes map[uint64]Owner
}

// WriteInode adds a line to an [InodesFile].
func WriteInode(w io.Writer, inode uint64, o Owner) error {
	_, err := fmt.Fprintln(w, inode, o)
	return err
}

// ReadInodes reads an [InodesFile]. The last line of an inode counts.
func ReadInodes(r io.Reader) (map[uint64]Owner, error) {
	inodes := make(map[uint64]Owner)
	lines := bufio.NewScanner(r)
	for lines.Scan() {
		number, text, _ := strings.Cut(lines.Text(), " ")
		inode, err := strconv.ParseUint(number, 10, 64)
		o, ok := Parse(text)
		if err != nil || !ok {
			return nil, fmt.Errorf("%s has the invalid line %q", InodesFile, lines.Text())
		}
		inodes[inode] = o
	}
	return inodes, lines.Err()
}
