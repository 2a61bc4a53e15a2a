package containerfs

import (
	"archive/tar"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/imagefs/owners"
	"github.com/ovnd/ovnd/internal/imagefs/tarfile"
)

// PAX records of an entry.
const (
	capabilityRecord = tarfile.AttributeRecord + inode.Capabilities
	// omittedRecord of a directory names its sockets and devices, which are not in the archive.
	omittedRecord = "comment"
)

// escapeAttribute has GNU tar's escapes for the name of an attribute: "=" would end the key of its record.
var escapeAttribute = strings.NewReplacer("%", "%25", "=", "%3D")

// addAttributes gives an entry the extended attributes of an open file or directory, and its recorded owner.
func (a *archiver) addAttributes(h *tar.Header, fd int) error {
	attributes, err := inode.Attributes(fd)
	if !a.exact {
		err = nil
		if owner, ok := owners.Parse(attributes[owners.Attribute]); ok && a.ownerOf == nil {
			h.Uid, h.Gid = int(owner.UID), int(owner.GID)
		}
		maps.DeleteFunc(attributes, func(name, _ string) bool { return name != inode.Capabilities })
	}
	h.PAXRecords = make(map[string]string, len(attributes))
	for name, value := range attributes {
		h.PAXRecords[tarfile.AttributeRecord+escapeAttribute.Replace(name)] = value
	}
	return err
}

// ownerFailed goes on if the container does not have that user, or if this process is not the
// container's root.
func (x *extractor) ownerFailed(h *tar.Header, err error) error {
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EPERM) || errors.Is(err, unix.EOVERFLOW) {
		x.lose("the owner, whose ID is outside this machine's subordinate IDs", h.Name)
		return nil
	}
	return err
}

// attributeFailed records the loss, and goes on.
func (x *extractor) attributeFailed(h *tar.Header, attribute string, err error) error {
	kind := "an extended attribute"
	if attribute == inode.AccessACL || attribute == inode.DefaultACL {
		kind = "an ACL"
	}
	x.lose(fmt.Sprintf("%s (%v)", kind, err), h.Name)
	return nil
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
