package containerfs

import (
	"archive/tar"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
)

// PAX records of an entry.
const (
	attributeRecord  = "SCHILY.xattr." // followed by the name of an extended attribute
	capabilityRecord = attributeRecord + inode.Capabilities
	// omittedRecord of a directory names its sockets and devices, which are not in the archive.
	omittedRecord = "comment"
)

// GNU tar's escapes in the name of an attribute: "=" would end the key of its record.
var (
	escapeAttribute   = strings.NewReplacer("%", "%25", "=", "%3D")
	unescapeAttribute = strings.NewReplacer("%25", "%", "%3D", "=")
)

// records returns the PAX records for the extended attributes of an open file or directory.
func (a *archiver) records(fd int) (map[string]string, error) {
	attributes, err := inode.Attributes(fd)
	if !a.exact {
		err = nil
		maps.DeleteFunc(attributes, func(name, _ string) bool { return name != inode.Capabilities })
	}
	records := make(map[string]string, len(attributes))
	for name, value := range attributes {
		records[attributeRecord+escapeAttribute.Replace(name)] = value
	}
	return records, err
}

// setMetadata gives an entry its owner, mode, extended attributes and times. The owner comes first: its
// change clears setuid bits and capabilities.
func (x *extractor) setMetadata(dir int, name string, h *tar.Header) error {
	if err := x.setOwner(dir, name, h); err != nil {
		return err
	}
	if h.Typeflag != tar.TypeSymlink {
		if err := x.setModeAndAttributes(dir, name, h); err != nil {
			return err
		}
	}
	modified := cmp.Or(h.ModTime, time.Now())
	return inode.SetTimes(dir, name, cmp.Or(h.AccessTime, modified), modified)
}

// setOwner leaves the owner as it is if the container does not have that user, or if this process is not
// the container's root.
func (x *extractor) setOwner(dir int, name string, h *tar.Header) error {
	err := unix.Fchownat(dir, name, h.Uid, h.Gid, unix.AT_SYMLINK_NOFOLLOW)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EPERM) || errors.Is(err, unix.EOVERFLOW) {
		x.lose("the owner, whom this machine's subordinate IDs do not include", h.Name)
		return nil
	}
	return err
}

// setModeAndAttributes does not follow a link that has replaced the entry meanwhile.
func (x *extractor) setModeAndAttributes(dir int, name string, h *tar.Header) error {
	fd, err := openAt(dir, name, unix.O_PATH)
	if err != nil {
		return err
	}
	defer unix.Close(fd) //nolint:errcheck // only a path
	if err := unix.Chmod(inode.Path(fd), uint32(h.Mode&0o7777)); err != nil {
		return fmt.Errorf("chmod: %w", err)
	}
	for _, key := range slices.Sorted(maps.Keys(h.PAXRecords)) {
		attribute, ok := strings.CutPrefix(key, attributeRecord)
		if !ok {
			continue
		}
		err := unix.Setxattr(inode.Path(fd), unescapeAttribute.Replace(attribute), []byte(h.PAXRecords[key]), 0)
		if err != nil {
			x.lose(fmt.Sprintf("%s (%v)", attributeKind(attribute), err), h.Name)
		}
	}
	return nil
}

func attributeKind(name string) string {
	if name == inode.AccessACL || name == inode.DefaultACL {
		return "an ACL"
	}
	return "an extended attribute"
}

// A loss is something of one kind that files have not got back.
type loss struct {
	first string // the name of a file
	count int
}

func (x *extractor) lose(what, name string) {
	l := x.losses[what]
	x.losses[what] = loss{first: cmp.Or(l.first, name), count: l.count + 1}
}

// describeLosses returns a line for each kind of loss.
func (x *extractor) describeLosses() (lines []string) {
	for _, what := range slices.Sorted(maps.Keys(x.losses)) {
		l := x.losses[what]
		line := fmt.Sprintf("%s: %.300q", what, l.first)
		if l.count > 1 {
			line += fmt.Sprintf(" and %d more", l.count-1)
		}
		lines = append(lines, line)
	}
	return lines
}
