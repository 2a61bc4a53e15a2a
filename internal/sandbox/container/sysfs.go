package container

import (
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// cgroupDir is where programs find their limits. Container runtimes refuse to start without it.
const cgroupDir = "/sys/fs/cgroup"

// mountSys mounts a /sys that shows the container's network devices. If the kernel
// refuses that, because parts of the current /sys are masked or the network is the
// machine's, the container has the current one.
func (r *Root) mountSys(root string) error {
	dir, err := systemDir(root, "sys")
	if err != nil {
		return err
	}
	cgroups := filepath.Join(root, cgroupDir)
	if unix.Mount("sysfs", dir, "sysfs", defaultNoExec|unix.MS_RDONLY|inode.AtimeFlags("/sys"), "") != nil {
		bindReadOnly("/sys", dir)
		if r.OwnCgroup {
			_ = unix.Mount("tmpfs", cgroups, "tmpfs", defaultNoExec|unix.MS_RDONLY, "") // fails without /sys
		}
	} else if !r.OwnCgroup {
		bindReadOnly(cgroupDir, cgroups)
	}
	return nil
}

// bindReadOnly mounts a directory of the machine, if the kernel allows that.
func bindReadOnly(from, to string) {
	if unix.Mount(from, to, "", unix.MS_BIND|unix.MS_REC, "") != nil {
		return
	}
	if sys.RestrictMount(unix.AT_FDCWD, to, unix.MS_RDONLY, unix.AT_RECURSIVE) != nil {
		_ = unix.Unmount(to, unix.MNT_DETACH) // a delegated cgroup has the container's own limits
	}
}

// isCgroupDirFree reports whether mountSys has left cgroupDir to the launcher, and the user has mounted no cgroups there.
// Call it inside of the container's root.
func isCgroupDirFree() bool {
	entries, err := os.ReadDir(cgroupDir)
	return err == nil && len(entries) == 0
}
