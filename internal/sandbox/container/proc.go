package container

import (
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/sandbox/container/launch"
)

// procMounts, in ownDir, has the mounts of the container that belong below /proc, such
// as files of lxcfs, until the command has its own /proc. Their names are the escaped targets.
const procMounts = ".proc"

// stageProcMounts changes the targets of such mounts. It refuses targets in the directory of a process.
func (r *Root) stageProcMounts() error {
	r.Mounts = slices.Clone(r.Mounts)
	for i := range r.Mounts {
		m := &r.Mounts[i]
		name, ok := strings.CutPrefix(filepath.Clean(m.Target), "/proc/")
		if !ok {
			continue
		}
		entry, _, _ := strings.Cut(name, "/")
		if entry == "self" || entry == "thread-self" || strings.Trim(entry, "0123456789") == "" {
			return fmt.Errorf("mount on %s: it cannot be mounted because it is inside /proc", m.Target)
		}
		m.Target = filepath.Join(ownDir(), procMounts, url.PathEscape("/proc/"+name))
	}
	return nil
}

// mountProc makes a launcher mount the /proc of its PID namespace over that of the shim, unless it shares that. With
// ownCgroup it also enters a new cgroup namespace, and mounts that.
func (c *Confinement) mountProc(l *launch.Launcher, shared, ownCgroup bool) {
	mount := func(what, source, target, kind string, flags uintptr) {
		l.Call(what, unix.SYS_MOUNT, []byte(source+"\x00"), []byte(target+"\x00"), []byte(kind+"\x00"), int(flags), 0)
	}
	switch {
	case !shared:
		mount("mount /proc", "proc", "/proc", "proc", defaultNoExec|inode.AtimeFlags("/proc"))
	case exists("/proc/1/fd"): // images write to /proc/1/fd/1 to reach the container's log
		mount("mount /proc/1/fd", "/proc/self/fd", "/proc/1/fd", "", unix.MS_BIND)
	}
	if ownCgroup {
		l.Call("make a cgroup namespace", unix.SYS_UNSHARE, unix.CLONE_NEWCGROUP)
		mount("mount "+cgroupDir, "cgroup", cgroupDir, "cgroup2", defaultNoExec|unix.MS_RDONLY)
	}
	c.protectPaths(mount)
	dir := filepath.Join(ownDir(), procMounts)
	staged, _ := os.ReadDir(dir) // mostly there is none
	for _, e := range staged {
		if target, err := url.PathUnescape(e.Name()); err == nil {
			mount("mount on "+target, filepath.Join(dir, e.Name()), target, "", unix.MS_BIND|unix.MS_REC)
		}
	}
}

// protectPaths hides the machine's part of /proc and /sys, or makes it read-only. Before /proc
// is mounted, the kernel would refuse that mount.
func (c *Confinement) protectPaths(mount func(what, source, target, kind string, flags uintptr)) {
	for _, path := range c.MaskedPaths {
		st, err := os.Stat(path)
		switch {
		case err != nil: // not in this kernel
		case st.IsDir():
			mount("hide "+path, "tmpfs", path, "tmpfs", defaultNoExec|unix.MS_RDONLY)
		default:
			mount("hide "+path, os.DevNull, path, "", unix.MS_BIND)
		}
	}
	for _, path := range c.ReadonlyPaths {
		if _, err := os.Stat(path); err != nil {
			continue
		}
		mount("protect "+path, path, path, "", unix.MS_BIND|unix.MS_REC)
		mount("protect "+path, "", path, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY|defaultNoExec)
	}
}
