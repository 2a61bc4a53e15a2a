package inode

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Names of extended attributes.
const (
	Capabilities = "security.capability"
	DefaultACL   = "system.posix_acl_default"
	AccessACL    = "system.posix_acl_access"
	// selinuxLabel is given by the policy of each machine.
	selinuxLabel = "security.selinux"
)

// Attributes returns the extended attributes of an open file, with its ACLs and without its SELinux label.
// A descriptor of O_PATH needs /proc.
func Attributes(fd int) (map[string]string, error) {
	get := func(name string, b []byte) (int, error) { return unix.Fgetxattr(fd, name, b) }
	names, err := sized(func(b []byte) (int, error) { return unix.Flistxattr(fd, b) })
	if errors.Is(err, unix.EBADF) {
		get = func(name string, b []byte) (int, error) { return unix.Getxattr(Path(fd), name, b) }
		names, err = sized(func(b []byte) (int, error) { return unix.Listxattr(Path(fd), b) })
	}
	if errors.Is(err, unix.ENOTSUP) {
		err = nil
	}
	if err != nil {
		return nil, fmt.Errorf("list the extended attributes: %w", err)
	}
	attributes := make(map[string]string)
	for name := range strings.SplitSeq(names, "\x00") {
		if name == "" || name == selinuxLabel {
			continue
		}
		value, err := sized(func(b []byte) (int, error) { return get(name, b) })
		switch {
		case err == nil:
			attributes[name] = value
		case !errors.Is(err, unix.ENODATA): // it has been removed meanwhile
			return nil, fmt.Errorf("read the extended attribute %q: %w", name, err)
		}
	}
	return attributes, nil
}

// Path returns a path of an open file, for calls that refuse a descriptor of O_PATH.
func Path(fd int) string { return fmt.Sprintf("/proc/self/fd/%d", fd) }

// sized calls get first for the size of a value, and then for the value.
func sized(get func([]byte) (int, error)) (string, error) {
	for {
		size, err := get(nil)
		if err != nil || size == 0 {
			return "", err
		}
		value := make([]byte, size)
		if size, err = get(value); !errors.Is(err, unix.ERANGE) { // else it has grown
			return string(value[:max(size, 0)]), err
		}
	}
}

// SetTimes sets the times of a directory's entry. It does not follow a symbolic link.
func SetTimes(dir int, name string, accessed, modified time.Time) error {
	atime, atimeErr := unix.TimeToTimespec(accessed)
	mtime, mtimeErr := unix.TimeToTimespec(modified)
	if err := errors.Join(atimeErr, mtimeErr); err != nil {
		return err
	}
	return os.NewSyscallError("utimensat", unix.UtimesNanoAt(dir, name, []unix.Timespec{atime, mtime}, unix.AT_SYMLINK_NOFOLLOW))
}
