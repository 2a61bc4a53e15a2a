package shim

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// staging is the directory in which the sandbox's private files are created. It is
// unmounted before the command starts.
const staging = "/tmp"

const noExec = unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC

// setupMounts sets up the sandbox's mounts in this process's mount namespace.
func setupMounts(cfg *config) error {
	if err := mountProc(cfg); err != nil {
		return err
	}
	if err := ignoreSetuid(); err != nil {
		return err
	}
	targets, err := newTargets(cfg)
	if err != nil {
		return err
	}
	if err := mount("tmpfs", staging, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=0755"); err != nil {
		return err
	}
	etc, err := stageEtc(cfg)
	err = errors.Join(
		err,
		stageSys(filepath.Join(staging, "sys")),
		stageSkeletons(filepath.Join(staging, "skeletons"), cfg.Task != nil && cfg.Root),
		hideNameCache(&cfg.Spec),
		stageSSHConfig(filepath.Join(staging, "ssh"), cfg.Env),
	)
	if err == nil {
		err = stageTask(cfg.Task, targets)
	}
	if err == nil && etc != "" && !cfg.Root {
		err = os.Chmod(etc, 0o555) // the user cannot write to the machine's either
	}
	if err == nil {
		err = targets.finish()
	}
	if err != nil {
		return err // the namespace ends, with all mounts in it
	}
	return bindMounts(cfg.Task, targets.sources) // some sources were covered by staging
}

// detachMounts keeps the sandbox's mounts from appearing on the host, whose new mounts still appear here.
func detachMounts() error {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return sys.ExplainNamespaces(fmt.Errorf("make mounts private: %w", err), sys.ProcSys)
	}
	return nil
}

// mountProc mounts the /proc of the sandbox's PID namespace.
func mountProc(cfg *config) error {
	if !cfg.PIDNS {
		return nil
	}
	if err := unix.Mount("proc", "/proc", "proc", noExec|inode.AtimeFlags("/proc"), ""); err != nil {
		return fmt.Errorf("%w: %w", protocol.ErrNoProc, err)
	}
	return nil
}

// ignoreSetuid makes all mounts nosuid. no_new_privs is not enough: the kernel refuses
// to execute a program whose file capabilities exceed the bounding set, such as
// Debian's ping, unless the mount ignores them (bprm_caps_from_vfs_caps,
// security/commoncap.c).
func ignoreSetuid() error {
	if err := sys.RestrictMount(unix.AT_FDCWD, "/", unix.MS_NOSUID, unix.AT_RECURSIVE); err != nil {
		return fmt.Errorf("make mounts nosuid: %w", err)
	}
	return nil
}

func mount(source, target, fstype string, flags uintptr, data string) error {
	if err := unix.Mount(source, target, fstype, flags, data); err != nil {
		return fmt.Errorf("mount %s on %s: %w", source, target, err)
	}
	return nil
}

// stageSys mounts a /sys that shows the sandbox's network devices. If the kernel
// refuses that, because parts of the current /sys are masked, the host's /sys stays.
// dir is created for it.
func stageSys(dir string) error {
	const cgroups = "fs/cgroup"
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	// Containers have a read-only /sys, which allows only another read-only one.
	flags := noExec | inode.AtimeFlags("/sys")
	err := unix.Mount("sysfs", dir, "sysfs", flags, "")
	if err != nil {
		err = unix.Mount("sysfs", dir, "sysfs", flags|unix.MS_RDONLY, "")
	}
	if err != nil {
		return nil
	}
	if _, err := os.Stat(filepath.Join("/sys", cgroups)); err == nil {
		_ = unix.Mount(filepath.Join("/sys", cgroups), filepath.Join(dir, cgroups), "", unix.MS_BIND|unix.MS_REC, "")
	}
	return mount(dir, "/sys", "", unix.MS_MOVE, "")
}

// hidden is the directory in a private copy that contains the original directory.
const hidden = ".host"

// linkOriginal adds a link to the directory to that leads to entry e of the directory from.
// prefix is the relative path from to to the original directory.
func linkOriginal(from, to, prefix string, e fs.DirEntry) error {
	target := filepath.Join(prefix, e.Name())
	if e.Type()&fs.ModeSymlink != 0 {
		// The text of the link means the same at both places.
		link, err := os.Readlink(filepath.Join(from, e.Name()))
		if err != nil {
			return err
		}
		target = link
	}
	return os.Symlink(target, filepath.Join(to, e.Name()))
}

// coverWith mounts dir on original, which stays reachable as original/.host.
func coverWith(original, dir string) error {
	host := filepath.Join(dir, hidden)
	if err := os.Mkdir(host, 0o755); err != nil {
		return err
	}
	if err := mount(original, host, "", unix.MS_BIND|unix.MS_REC, ""); err != nil {
		return err
	}
	return mount(dir, original, "", unix.MS_BIND|unix.MS_REC, "")
}
