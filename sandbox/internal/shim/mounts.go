package shim

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/sandbox/internal/sys"
)

// staging is the directory in which the sandbox's private files are created. It is
// unmounted before the command starts.
const staging = "/tmp"

const noExec = unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC

// setupMounts sets up the sandbox's mounts in this process's mount namespace.
func setupMounts(cfg *config) error {
	// New mounts of the host still appear here, but mounts of the sandbox do not appear
	// on the host.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return sys.ExplainNamespaces(fmt.Errorf("make mounts private: %w", err), sys.ProcSys)
	}
	if err := ignoreSetuid(); err != nil {
		return err
	}
	if cfg.PIDNS {
		if err := unix.Mount("proc", "/proc", "proc", noExec, ""); err != nil {
			return fmt.Errorf("%w: %w", protocol.ErrNoProc, err)
		}
	}
	targets, err := newTargets(cfg)
	if err != nil {
		return err
	}
	if err := mount("tmpfs", staging, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=0755"); err != nil {
		return err
	}
	err = errors.Join(
		stageSys(filepath.Join(staging, "sys")),
		stageEtc(&cfg.Spec),
		stageSkeletons(filepath.Join(staging, "skeletons"), cfg.Task != nil && cfg.Root),
		hideNameCache(&cfg.Spec),
		stageSSHConfig(filepath.Join(staging, "ssh"), cfg.Env),
	)
	if err == nil {
		err = stageTask(cfg.Task, targets)
	}
	if err == nil {
		err = targets.finish()
	}
	if err != nil {
		return err // the namespace ends, with all mounts in it
	}
	return bindMounts(cfg.Task, targets.sources) // some sources were covered by staging
}

// ignoreSetuid makes all mounts nosuid. no_new_privs is not enough: the kernel refuses
// to execute a program whose file capabilities exceed the bounding set, such as
// Debian's ping, unless the mount ignores them (bprm_caps_from_vfs_caps,
// security/commoncap.c).
func ignoreSetuid() error {
	attr := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NOSUID}
	err := unix.MountSetattr(unix.AT_FDCWD, "/", unix.AT_RECURSIVE, &attr)
	if errors.Is(err, unix.ENOSYS) { // before Linux 5.12
		return sys.RemountNosuid()
	}
	if err != nil {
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
	err := unix.Mount("sysfs", dir, "sysfs", noExec, "")
	if err != nil {
		err = unix.Mount("sysfs", dir, "sysfs", noExec|unix.MS_RDONLY, "")
	}
	if err != nil {
		return nil
	}
	if _, err := os.Stat(filepath.Join("/sys", cgroups)); err == nil {
		_ = unix.Mount(filepath.Join("/sys", cgroups), filepath.Join(dir, cgroups), "", unix.MS_BIND|unix.MS_REC, "")
	}
	return mount(dir, "/sys", "", unix.MS_MOVE, "")
}

// stageEtc adds the sandbox's files to /etc.
func stageEtc(s *model.Spec) error {
	files := map[string][]byte{"hosts": hostsFile(s)}
	if s.ResolvConf != nil {
		files["resolv.conf"] = s.ResolvConf
		if b, err := os.ReadFile("/etc/nsswitch.conf"); err == nil {
			files["nsswitch.conf"] = namesByDNS(b)
		}
	}
	for name := range files {
		// A missing file, or a symbolic link without a target, cannot be mounted on.
		if _, err := os.Stat(filepath.Join("/etc", name)); errors.Is(err, fs.ErrNotExist) {
			if err := privateEtc(filepath.Join(staging, "etc"), files); err != nil {
				return fmt.Errorf("make a private /etc: %w", err)
			}
			break
		}
	}
	for name, content := range files {
		file := filepath.Join(staging, name)
		if err := os.WriteFile(file, content, 0o644); err != nil {
			return err
		}
		if err := mount(file, filepath.Join("/etc", name), "", unix.MS_BIND, ""); err != nil {
			return err
		}
	}
	return nil
}

// hidden is the directory in a private copy that contains the original directory.
const hidden = ".host"

// privateEtc mounts a directory on /etc that has the same entries, but new files in place
// of those in replaced. dir is created for it.
func privateEtc(dir string, replaced map[string][]byte) error {
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	entries, err := os.ReadDir("/etc")
	if err != nil {
		return err
	}
	for _, e := range entries {
		if _, ok := replaced[e.Name()]; ok {
			continue
		}
		if err := linkOriginal("/etc", dir, hidden, e); err != nil {
			return err
		}
	}
	for name := range replaced {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o644); err != nil {
			return err
		}
	}
	return coverWith("/etc", dir)
}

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
