package sys

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/allowance"
)

// ProcSys is the directory of the kernel's parameters.
const ProcSys = "/proc/sys"

// ExplainNamespaces adds the remedy to an error from creating namespaces or from the
// first privileged steps in them. sys is /proc/sys.
func ExplainNamespaces(err error, sys string) error {
	read := func(name string) string {
		b, err := os.ReadFile(filepath.Join(sys, name))
		if err != nil {
			return ""
		}
		return strings.TrimSpace(string(b))
	}
	denied := errors.Is(err, unix.EPERM) || errors.Is(err, unix.EACCES)
	cause, remedy := allowance.WhyDenied(os.DirFS(filepath.Dir(sys)))
	switch {
	case read("user/max_user_namespaces") == "0":
		return fmt.Errorf("user namespaces are switched off here: as root, sysctl -w user.max_user_namespaces=15000: %w", err)
	case errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EUSERS):
		return fmt.Errorf("too many namespaces: as root, raise the limits in %s/user, or nest fewer: %w", sys, err)
	case denied && read("kernel/unprivileged_userns_clone") == "0":
		return fmt.Errorf("only root may create user namespaces here: as root, sysctl -w kernel.unprivileged_userns_clone=1: %w", err)
	case denied && cause != "":
		return fmt.Errorf("%s (%w). To allow them: %s", cause, err, remedy)
	case denied && read("kernel/apparmor_restrict_unprivileged_userns") == "1":
		return fmt.Errorf("AppArmor restricts user namespaces here: \"ovnd doctor\" prints a profile that allows them for ovnd: %w", err)
	case denied:
		return fmt.Errorf("user namespaces are not permitted here, as in a chroot or under a security module: %w", err)
	case errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOSYS):
		return fmt.Errorf("this kernel was built without user, network, mount, pid or UTS namespaces: %w", err)
	}
	return err
}

// TUNPath is the device file for TUN devices.
const TUNPath = "/dev/net/tun"

// CheckTUN returns an error with the remedy if the TUN device cannot be opened.
func CheckTUN(path string) error {
	fd, err := unix.Open(path, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err == nil {
		return unix.Close(fd)
	}
	err = &fs.PathError{Op: "open", Path: path, Err: err}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("no TUN device: as root, modprobe tun; in a container, start it with --device %s: %w", path, err)
	case errors.Is(err, unix.ENODEV) || errors.Is(err, unix.ENXIO):
		return fmt.Errorf("the kernel has no TUN driver: as root, modprobe tun: %w", err)
	case errors.Is(err, unix.EPERM):
		return fmt.Errorf("this container may not use the TUN device: start it with --device %s: %w", path, err)
	case errors.Is(err, unix.EACCES):
		return fmt.Errorf("this user may not open the TUN device: as root, chmod 0666 %s: %w", path, err)
	}
	return err
}
