package tarfile

import (
	"archive/tar"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
)

// This file creates the files of tar entries, for the layers of images and copies into
// containers. It works relative to open directories, and neither replaces a file nor follows a
// symbolic link. The caller decides where a name leads, and what happens to a file that exists.

// AttributeRecord begins the key of a PAX record with an extended attribute.
const AttributeRecord = "SCHILY.xattr."

// GNU tar's escapes in the name of an attribute: "=" would end the key of its record.
var (
	escape   = strings.NewReplacer("%", "%25", "=", "%3D")
	unescape = strings.NewReplacer("%25", "%", "%3D", "=")
)

// AttributeRecords returns the PAX records for extended attributes.
func AttributeRecords(attributes map[string]string) map[string]string {
	records := make(map[string]string, len(attributes))
	for name, value := range attributes {
		records[AttributeRecord+escape.Replace(name)] = value
	}
	return records
}

// Attributes returns the extended attributes of an entry.
func Attributes(h *tar.Header) map[string]string {
	attributes := make(map[string]string)
	for key, value := range h.PAXRecords {
		if escaped, ok := strings.CutPrefix(key, AttributeRecord); ok {
			attributes[unescape.Replace(escaped)] = value
		}
	}
	return attributes
}

// ErrType means that an entry is a device, or of an unknown type.
var ErrType = errors.New("unsupported type of entry")

// An Extractor creates the entries of one archive. All functions are required.
type Extractor struct {
	// Find calls use with the directory of an earlier entry, and the entry's name in it.
	Find func(name string, use func(dir int, base string) error) error
	// OwnerFailed and AttributeFailed return nil if extraction may continue without the owner or the attribute.
	OwnerFailed     func(h *tar.Header, err error) error
	AttributeFailed func(h *tar.Header, attribute string, err error) error

	KeepOwner bool // files belong to this process, whatever their entries say
	// LinkMetadata applies the entry of a hard link to its file, as Docker does for layers.
	LinkMetadata bool

	dirs []*tar.Header // for Finish
}

// Create creates an entry as base in dir. Only a directory may exist already. fill writes the contents
// of a regular file.
func (x *Extractor) Create(dir int, base string, h *tar.Header, fill func(*os.File) error) (err error) {
	switch h.Typeflag {
	case tar.TypeReg:
		return x.file(dir, base, h, fill)
	case tar.TypeDir:
		x.dirs = append(x.dirs, h)
		err = unix.Mkdirat(dir, base, 0o700)
		if errors.Is(err, unix.EEXIST) && TypeOf(dir, base) == unix.S_IFDIR {
			return nil
		}
		return err
	case tar.TypeSymlink:
		err = unix.Symlinkat(h.Linkname, dir, base)
	case tar.TypeFifo:
		err = unix.Mkfifoat(dir, base, 0o600)
	case tar.TypeLink:
		err = x.Find(h.Linkname, func(from int, target string) error { return unix.Linkat(from, target, dir, base, 0) })
		if !x.LinkMetadata {
			return err
		}
	default:
		err = fmt.Errorf("%w: %q", ErrType, h.Typeflag)
	}
	if err != nil {
		return err
	}
	return x.openAndSetMetadata(dir, base, h)
}

func (x *Extractor) file(dir int, base string, h *tar.Header, fill func(*os.File) error) error {
	fd, err := unix.Openat(dir, base, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL|unix.O_CLOEXEC, 0o600) //nolint:forbidigo // callers sync the whole tree
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), h.Name)
	if err = fill(f); err == nil {
		err = x.setMetadata(fd, h, func(mode uint32) error { return unix.Fchmod(fd, mode) })
	}
	if err := cmp.Or(err, f.Close()); err != nil {
		return err
	}
	return setTimes(dir, base, h)
}

// Finish sets the metadata of the directories. That comes last because new files change their times,
// their modes may forbid writing, and files would inherit their default ACLs.
func (x *Extractor) Finish() error {
	for _, h := range x.dirs {
		err := x.Find(h.Name, func(dir int, base string) error {
			if TypeOf(dir, base) != unix.S_IFDIR {
				return nil // a later entry has replaced it
			}
			return x.openAndSetMetadata(dir, base, h)
		})
		if err != nil {
			return fmt.Errorf("%s: %w", h.Name, err)
		}
	}
	return nil
}

// openAndSetMetadata does not follow a link, even if a running container has just made one.
func (x *Extractor) openAndSetMetadata(dir int, base string, h *tar.Header) error {
	fd, err := unix.Openat(dir, base, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd) //nolint:errcheck // only a path
	symlink := TypeOf(fd, "") == unix.S_IFLNK
	err = x.setMetadata(fd, h, func(mode uint32) error {
		if symlink {
			return nil
		}
		return unix.Chmod(inode.Path(fd), mode)
	})
	linkToSymlink := symlink && h.Typeflag == tar.TypeLink // Docker keeps the times of the first entry
	if err != nil || linkToSymlink {
		return err
	}
	return setTimes(dir, base, h)
}

// setMetadata sets the owner first, because that clears setuid bits and capabilities, and the mode last,
// because it may forbid setting attributes.
func (x *Extractor) setMetadata(fd int, h *tar.Header, chmod func(mode uint32) error) error {
	if err := x.SetOwner(fd, "", h); err != nil {
		return err
	}
	attributes := Attributes(h)
	for _, name := range slices.Sorted(maps.Keys(attributes)) {
		err := unix.Setxattr(inode.Path(fd), name, []byte(attributes[name]), 0)
		if err != nil {
			err = x.AttributeFailed(h, name, err)
		}
		if err != nil {
			return err
		}
	}
	return os.NewSyscallError("chmod", chmod(uint32(h.Mode&0o7777)))
}

// SetOwner gives base in dir the owner of an entry. With an empty base, dir is the file.
func (x *Extractor) SetOwner(dir int, base string, h *tar.Header) error {
	if x.KeepOwner {
		return nil
	}
	if err := unix.Fchownat(dir, base, h.Uid, h.Gid, unix.AT_SYMLINK_NOFOLLOW|unix.AT_EMPTY_PATH); err != nil {
		return x.OwnerFailed(h, err)
	}
	return nil
}

func setTimes(dir int, base string, h *tar.Header) error {
	modified := cmp.Or(h.ModTime, time.Now())
	return inode.SetTimes(dir, base, cmp.Or(h.AccessTime, modified), modified)
}

// TypeOf returns the type bits of a file's mode, 0 if there is no such file. With an empty base, dir is
// the file.
func TypeOf(dir int, base string) uint32 {
	var st unix.Stat_t
	_ = unix.Fstatat(dir, base, &st, unix.AT_SYMLINK_NOFOLLOW|unix.AT_EMPTY_PATH)
	return st.Mode & unix.S_IFMT
}
