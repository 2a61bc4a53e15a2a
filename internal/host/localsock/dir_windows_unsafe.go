//go:build windows

package localsock

import (
	"errors"
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/windows"
)

// PrivateDir creates dir with an ACL for this user and the system alone, or checks that no other user
// but administrators has access to it.
func PrivateDir(dir string) error {
	if err := privateDir(dir); err != nil {
		return fmt.Errorf("directory %s: %w: choose another with --state-dir", dir, err)
	}
	return nil
}

// MkdirPrivate creates dir for this user alone, unless it exists.
func MkdirPrivate(dir string) error {
	if info, err := os.Stat(dir); err == nil && info.IsDir() {
		return nil
	}
	return privateDir(dir)
}

func privateDir(dir string) error {
	token, err := windows.GetCurrentProcessToken().GetTokenUser()
	if err != nil {
		return err
	}
	user := token.User.Sid
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	// A new ACL on a directory with other contents would break other programs.
	if len(entries) == 0 {
		if err := restrict(dir, user); err != nil {
			return fmt.Errorf("cannot set its ACL: %w", err)
		}
	}
	return checkPrivate(dir, user)
}

// restrict gives only the user and the system access to dir and its future contents. dir inherits no entry from its parent.
func restrict(dir string, user *windows.SID) error {
	sd, err := windows.SecurityDescriptorFromString("D:P(A;OICI;FA;;;" + user.String() + ")(A;OICI;FA;;;SY)")
	if err != nil {
		return err
	}
	name, err := windows.UTF16PtrFromString(dir)
	if err != nil {
		return err
	}
	const shareAll = windows.FILE_SHARE_READ | windows.FILE_SHARE_WRITE | windows.FILE_SHARE_DELETE
	handle, err := windows.CreateFile(name, windows.READ_CONTROL|windows.WRITE_DAC, shareAll, nil, windows.OPEN_EXISTING, windows.FILE_FLAG_BACKUP_SEMANTICS, 0)
	if err != nil {
		return err
	}
	defer func() { _ = windows.CloseHandle(handle) }()
	// An empty directory needs no propagation by SetSecurityInfo, which under Wine adds the parent's entries.
	return windows.SetKernelObjectSecurity(handle, windows.DACL_SECURITY_INFORMATION|windows.PROTECTED_DACL_SECURITY_INFORMATION, sd)
}

func checkPrivate(dir string, user *windows.SID) error {
	trusted := func(sid *windows.SID) bool {
		return sid.Equals(user) || sid.IsWellKnown(windows.WinLocalSystemSid) || sid.IsWellKnown(windows.WinBuiltinAdministratorsSid) ||
			sid.IsWellKnown(windows.WinCreatorOwnerSid) || sid.IsWellKnown(windows.WinCreatorOwnerRightsSid)
	}
	sd, err := windows.GetNamedSecurityInfo(dir, windows.SE_FILE_OBJECT, windows.OWNER_SECURITY_INFORMATION|windows.DACL_SECURITY_INFORMATION)
	if err != nil {
		return err
	}
	if owner, _, err := sd.Owner(); err != nil || owner == nil || !trusted(owner) {
		return fmt.Errorf("it belongs to another user, %v", owner)
	}
	acl, _, err := sd.DACL()
	if err != nil || acl == nil {
		return errNoACL
	}
	for i := range uint32(acl.AceCount) {
		var ace *windows.ACCESS_ALLOWED_ACE
		if err := windows.GetAce(acl, i, &ace); err != nil {
			return err
		}
		switch sid := (*windows.SID)(unsafe.Pointer(&ace.SidStart)); {
		case ace.Header.AceType == windows.ACCESS_DENIED_ACE_TYPE:
		case ace.Header.AceType != windows.ACCESS_ALLOWED_ACE_TYPE:
			return fmt.Errorf("its ACL has an entry of the unknown type %d", ace.Header.AceType)
		case !trusted(sid):
			return fmt.Errorf("it is open to other users (%s) and not empty", sid)
		}
	}
	return nil
}

var errNoACL = errors.New("it has no ACL, so it is open to all users")
