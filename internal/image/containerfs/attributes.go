package containerfs

import (
	"archive/tar"
	"errors"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/image/owners"
	"github.com/ovnd/ovnd/internal/image/tarfile"
)

// capabilityRecord is the PAX record of the only extended attribute that Docker's archives have.
const capabilityRecord = tarfile.AttributeRecord + inode.Capabilities

// addAttributes gives an entry the capabilities of an open file or directory, and its recorded owner.
func (a *archiver) addAttributes(h *tar.Header, fd int) {
	attributes, _ := inode.Attributes(fd) // the archive does without them
	if owner, ok := owners.Parse(attributes[owners.Attribute]); ok && a.ownerOf == nil {
		h.Uid, h.Gid = int(owner.UID), int(owner.GID)
	}
	h.PAXRecords = make(map[string]string)
	if value, ok := attributes[inode.Capabilities]; ok {
		h.PAXRecords[capabilityRecord] = value
	}
}

// ownerFailed goes on if the container does not have that user, or if this process is not the
// container's root.
func ownerFailed(_ *tar.Header, err error) error {
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EPERM) || errors.Is(err, unix.EOVERFLOW) {
		return nil
	}
	return err
}

// attributeFailed goes on without the attribute.
func attributeFailed(*tar.Header, string, error) error { return nil }
