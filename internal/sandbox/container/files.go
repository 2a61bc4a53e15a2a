package container

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/image/owners"
)

// writeFiles returns a mount for each of r.Files, which are in memory. So files of the
// image, and of the machine below a mount, stay unchanged.
func (r *Root) writeFiles() (mounts []int, err error) {
	if len(r.Files) == 0 {
		return nil, nil
	}
	if err := os.Mkdir(memoryDir, 0o700); err != nil {
		return nil, err
	}
	// Scripts among them can be executed, as with Docker. The container may write to some of
	// the files, but cannot fill the machine's memory.
	size := spareMemory
	for _, f := range r.Files {
		size += len(f.Data) + os.Getpagesize()
	}
	if err := unix.Mount(mountSource, memoryDir, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, fmt.Sprintf("mode=0700,size=%d", size)); err != nil {
		return nil, err
	}
	// The container's mountinfo shows this path.
	dir := filepath.Join(memoryDir, "docker/containers", r.ID)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	for i, f := range r.Files {
		name := strconv.Itoa(i)
		if filepath.Dir(f.Path) == "/etc" {
			name = filepath.Base(f.Path)
		}
		fd, err := r.writeFile(filepath.Join(dir, name), f)
		if err != nil {
			return mounts, fmt.Errorf("write %s: %w", f.Path, err)
		}
		mounts = append(mounts, fd)
	}
	return mounts, errors.Join(unix.Unmount(memoryDir, unix.MNT_DETACH), os.Remove(memoryDir))
}

func (r *Root) writeFile(path string, f File) (mount int, err error) {
	err = errors.Join(os.WriteFile(path, f.Data, f.Mode), os.Chmod(path, f.Mode)) //nolint:forbidigo // in memory; regardless of the umask
	if err == nil && r.RealIDs {
		err = os.Chown(path, f.UID, f.GID)
	}
	if err == nil && !r.RealIDs && r.ShowsOwners() {
		_ = owners.Set(path, owners.Owner{UID: uint32(f.UID), GID: uint32(f.GID)}) // a tmpfs has attributes since Linux 6.6
	}
	if err != nil {
		return -1, err
	}
	return unix.OpenTree(unix.AT_FDCWD, path, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
}

// attachFiles mounts r.Files at their paths.
func (r *Root) attachFiles(mounts []int) error {
	for i, f := range r.Files {
		target, err := openTarget(f.Path, false)
		if err == nil {
			err = errors.Join(mountOn(target, mounts[i]), unix.Close(target))
		}
		if err == nil && r.ReadOnly {
			err = makeReadOnly(mounts[i], f.Path, 0)
		}
		if err != nil {
			return fmt.Errorf("write %s: %w", f.Path, err)
		}
	}
	return nil
}
