package users

import (
	"encoding/binary"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/image/owners"
)

// The attributes that hold POSIX ACLs, and the tags of their entries (include/uapi/linux/posix_acl.h).
const (
	accessACL  = "system.posix_acl_access"
	defaultACL = "system.posix_acl_default"

	aclUserObj  = 0x01
	aclUser     = 0x02
	aclGroupObj = 0x04
	aclGroup    = 0x08
	aclMask     = 0x10
	aclOther    = 0x20
)

// protectOwner ignores a call that would set or remove the attribute with the owner. Programs that copy all
// attributes, such as cp -a, would otherwise copy the owner.
func (c *call) protectOwner(nameAddr uint64) result {
	if name, _ := c.text(nameAddr); name == owners.Attribute && c.server.cfg.Owners {
		return success
	}
	return byKernel
}

// setAttribute is setxattr(2). The kernel refuses an ACL that names other users. These need no permission here, so
// such an ACL only sets the file's mode.
func (c *call) setAttribute(arg fileArg, a arguments) result {
	const headerLen, maxSize = 4, 64 << 10
	name, _ := c.text(a[1]) // the kernel explains errors
	if name != accessACL && name != defaultACL {
		return c.protectOwner(a[1])
	}
	acl := make([]byte, min(a[3], maxSize))
	f, err := c.find(arg)
	if err != nil || len(acl) < headerLen || c.read(a[2], acl) != nil {
		return byKernel
	}
	mode, namesOthers := parseACL(acl[headerLen:], c.credentials().shown)
	switch {
	case !namesOthers:
		return byKernel
	case name == defaultACL:
		return success
	}
	return outcome(unix.Chmod(inode.Path(f.fd), f.st.Mode&0o7000|mode))
}

// parseACL returns the permission bits that the entries of an ACL stand for, and whether they name anybody but mapped.
func parseACL(entries []byte, mapped owners.Owner) (mode uint32, namesOthers bool) {
	const entryLen = 8
	for ; len(entries) >= entryLen; entries = entries[entryLen:] {
		permissions, id := uint32(entries[2]&7), binary.LittleEndian.Uint32(entries[4:])
		switch binary.LittleEndian.Uint16(entries) {
		case aclUser:
			namesOthers = namesOthers || id != mapped.UID
		case aclGroup:
			namesOthers = namesOthers || id != mapped.GID
		case aclUserObj:
			mode |= permissions << 6
		case aclGroupObj, aclMask: // the mask comes later, and wins
			mode = mode&^0o070 | permissions<<3
		case aclOther:
			mode |= permissions
		}
	}
	return mode, namesOthers
}
