package sys

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// In a user namespace the kernel locks some flags of the machine's mounts: see mount_namespaces(7). A remount has to
// repeat these, which have the same values for mount(2), mount_setattr(2) and statfs(2).
const lockedFlags = unix.MS_RDONLY | unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC

// RestrictMount adds flags, such as MS_RDONLY, to the open mount that is attached at path. With AT_RECURSIVE as scope it
// also adds them to the mounts below. If mount is AT_FDCWD, only the path counts.
func RestrictMount(mount int, path string, flags uintptr, scope uint) error {
	name := ""
	if mount == unix.AT_FDCWD {
		name = path
	}
	err := unix.MountSetattr(mount, name, unix.AT_EMPTY_PATH|scope, &unix.MountAttr{Attr_set: uint64(flags)})
	if !errors.Is(err, unix.ENOSYS) {
		return os.NewSyscallError("mount_setattr", err)
	}
	// Before Linux 5.12, mounts can be changed only by their paths, which another process may redirect.
	if err := remount(path, flags); err != nil {
		return err
	}
	var st unix.Statfs_t
	if unix.Fstatfs(mount, &st) == nil && uintptr(st.Flags)&flags != flags {
		return fmt.Errorf("%s leads to another mount", path)
	}
	if scope == 0 {
		return nil
	}
	return remountBelow(path, flags)
}

func remount(path string, flags uintptr) error {
	var st unix.Statfs_t
	err := unix.Statfs(path, &st)
	if err == nil {
		err = unix.Mount("", path, "", unix.MS_REMOUNT|unix.MS_BIND|uintptr(st.Flags)&lockedFlags|flags, "")
	}
	if err != nil {
		return &fs.PathError{Op: "remount", Path: path, Err: err}
	}
	return nil
}

// remountBelow remounts each mount below dir that can be reached.
func remountBelow(dir string, flags uintptr) error {
	dir, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return err
	}
	mounts, err := mountinfo.GetMounts(func(m *mountinfo.Info) (skip, stop bool) {
		rel, err := filepath.Rel(dir, m.Mountpoint)
		return err != nil || !filepath.IsLocal(rel) || m.FSType == "autofs", false // statfs would trigger it
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // the files of a stopped container have no /proc
		return fmt.Errorf("list mounts: %w", err)
	}
	for _, m := range mounts {
		_ = remount(m.Mountpoint, flags) // fails if the mount is covered, or this user cannot reach it
	}
	return nil
}
