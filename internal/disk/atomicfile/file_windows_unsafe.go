//go:build windows

package atomicfile

import (
	"errors"
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/windows"
)

const (
	// renameTimeout is how long rename waits for the readers of a file, such as a virus scanner.
	renameTimeout  = 2 * time.Second
	renameInterval = 10 * time.Millisecond
)

// createPrivate returns an empty file that only this user and the system may open. Windows ignores the
// mode 0600, and would give the file its directory's ACL.
func createPrivate(path string) (*os.File, error) {
	handle, err := createHandle(path)
	if err != nil {
		return nil, &os.PathError{Op: "create", Path: path, Err: err}
	}
	return os.NewFile(uintptr(handle), path), nil
}

func createHandle(path string) (windows.Handle, error) {
	token, err := windows.GetCurrentProcessToken().GetTokenUser()
	if err != nil {
		return 0, err
	}
	sd, err := windows.SecurityDescriptorFromString("D:P(A;;FA;;;" + token.User.Sid.String() + ")(A;;FA;;;SY)")
	if err != nil {
		return 0, err
	}
	name, err := windows.UTF16PtrFromString(path)
	if err != nil {
		return 0, err
	}
	_ = os.Remove(path) // an existing file would keep its ACL; CREATE_NEW reports one that stays
	attributes := &windows.SecurityAttributes{Length: uint32(unsafe.Sizeof(windows.SecurityAttributes{})), SecurityDescriptor: sd}
	return windows.CreateFile(name, windows.GENERIC_READ|windows.GENERIC_WRITE, 0, attributes, windows.CREATE_NEW, windows.FILE_ATTRIBUTE_NORMAL, 0)
}

// rename tries again while another process has one of the files open: Windows then refuses.
func rename(from, to string) error {
	for end := time.Now().Add(renameTimeout); ; time.Sleep(renameInterval) {
		err := os.Rename(from, to)
		busy := errors.Is(err, windows.ERROR_ACCESS_DENIED) || errors.Is(err, windows.ERROR_SHARING_VIOLATION)
		if !busy || time.Now().After(end) {
			return err
		}
	}
}
