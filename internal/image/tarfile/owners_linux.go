package tarfile

import (
	"archive/tar"

	"github.com/ovnd/ovnd/internal/image/owners"
)

// OwnerRecord is the key of the PAX record for the extended attribute in which package owners stores a file's owner.
const OwnerRecord = AttributeRecord + owners.Attribute

// Owner returns the owner of an entry.
func Owner(h *tar.Header) owners.Owner { return owners.Owner{UID: uint32(h.Uid), GID: uint32(h.Gid)} }

// RecordOwner stores the owner of an entry in that extended attribute, and makes root the entry's owner.
func RecordOwner(h *tar.Header) {
	o := Owner(h)
	h.Uid, h.Gid = 0, 0
	if o == owners.Root || h.Typeflag == tar.TypeSymlink || h.Typeflag == tar.TypeFifo {
		return
	}
	if h.PAXRecords == nil {
		h.PAXRecords = make(map[string]string)
	}
	h.PAXRecords[OwnerRecord] = o.String()
}
