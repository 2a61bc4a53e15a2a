package container

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container/launch"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// deviceTUN exists only while the sandbox's network is being set up, unless the container has NET_ADMIN.
const deviceTUN = "net/tun"

var (
	devices = []string{"null", "zero", "full", "random", "urandom", "tty", deviceTUN}

	deviceLinks = map[string]string{
		"ptmx": "pts/ptmx", "fd": "/proc/self/fd", "core": "/proc/kcore",
		"stdin": "/proc/self/fd/0", "stdout": "/proc/self/fd/1", "stderr": "/proc/self/fd/2",
	}
)

// mountDev creates a /dev like that of Docker's containers. The devices are mounts of
// the machine's, because creating devices needs privileges.
func (r *Root) mountDev(root string) error {
	dev, err := systemDir(root, "dev")
	if err != nil {
		return err
	}
	if err := unix.Mount("tmpfs", dev, "tmpfs", unix.MS_NOSUID|unix.MS_NOEXEC, "mode=755,size=65536k"); err != nil {
		return fmt.Errorf("mount /dev: %w", err)
	}
	for _, name := range devices {
		if err := bindDevice(dev, name); err != nil {
			return fmt.Errorf("device %s: %w", name, err)
		}
	}
	for name, to := range deviceLinks {
		if err := os.Symlink(to, filepath.Join(dev, name)); err != nil {
			return err
		}
	}
	const terminals = defaultNoExec &^ unix.MS_NODEV // they are devices
	if err := mountBelow(dev, "pts", "devpts", terminals, "newinstance,ptmxmode=0666,mode=0620"); err != nil {
		return err
	}
	return errors.Join(mountLauncherDir(dev), r.mountIPC(dev))
}

// mountLauncherDir mounts sys.LauncherDir if this machine needs it.
func mountLauncherDir(dev string) error {
	if f, err := sys.ExecutableMemfd("trial"); err == nil {
		return f.Close()
	}
	return mountBelow(dev, filepath.Base(sys.LauncherDir), "tmpfs", defaultNoExec&^unix.MS_NOEXEC, "mode=700,size=16m")
}

// spareDir takes the place of /dev as ownDir if a mount covers /dev. That mount may
// be the machine's /dev, which has to stay as it is.
const spareDir = "/.ovnd"

// ownDir returns the path that the function ownDir will return inside r.
func (r *Root) ownDir() string {
	if slices.ContainsFunc(r.Mounts, func(m Mount) bool { return filepath.Clean(m.Target) == "/dev" }) {
		return spareDir
	}
	return "/dev"
}

// mountSpareDir mounts a file system in memory at spareDir if it is needed.
func (r *Root) mountSpareDir(root string) error {
	if r.ownDir() != spareDir {
		return nil
	}
	dir, err := systemDir(root, filepath.Base(spareDir))
	if err != nil {
		return err
	}
	if err := unix.Mount("tmpfs", dir, "tmpfs", defaultNoExec, "mode=755,size=64k"); err != nil {
		return fmt.Errorf("mount %s: %w", spareDir, err)
	}
	return nil
}

// ownDir returns the directory in which ovnd creates mount points for its own use. Call it
// inside of the container's root.
func ownDir() string {
	var st unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, spareDir, unix.AT_SYMLINK_NOFOLLOW, 0, &st) == nil && st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0 {
		return spareDir
	}
	return "/dev"
}

// mountIPC mounts the shared memory and message queues of the container's IPC namespace.
func (r *Root) mountIPC(dev string) error {
	if r.HostIPC {
		for _, name := range []string{"shm", "mqueue"} {
			if _, err := os.Stat(filepath.Join("/dev", name)); err != nil {
				continue // nor has the machine
			}
			if err := mountBelow(dev, name, "", unix.MS_BIND|unix.MS_REC, ""); err != nil {
				return err
			}
		}
		return nil
	}
	if err := mountBelow(dev, "mqueue", "mqueue", defaultNoExec, ""); err != nil && !errors.Is(err, unix.ENODEV) { // not in this kernel
		return err
	}
	if r.NoShm {
		return nil
	}
	return mountBelow(dev, "shm", "tmpfs", defaultNoExec, fmt.Sprintf("mode=1777,size=%d", cmp.Or(r.ShmSize, defaultShmSize)))
}

// mountBelow mounts a file system, or the machine's directory of this name, in a new directory of
// /dev.
func mountBelow(dev, name, kind string, flags uintptr, options string) error {
	dir := filepath.Join(dev, name)
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	if err := unix.Mount(filepath.Join("/dev", name), dir, kind, flags, options); err != nil {
		return fmt.Errorf("mount /dev/%s: %w", name, err)
	}
	return nil
}

func bindDevice(dev, name string) error {
	source, target := filepath.Join("/dev", name), filepath.Join(dev, name)
	if _, err := os.Stat(source); err != nil {
		if name == deviceTUN {
			return nil // programs that need it report an error
		}
		return err
	}
	if err := os.MkdirAll(filepath.Dir(target), 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(target, nil, 0o666); err != nil { //nolint:forbidigo // in memory
		return err
	}
	return unix.Mount(source, target, "", unix.MS_BIND, "")
}

// console is the terminal of a container's command, if it has one. Init systems and
// syslog write to it.
const console = "/dev/console"

// mountConsole makes a launcher mount a terminal at console. A /dev or a console that the
// user has mounted stays as it is.
func mountConsole(l *launch.Launcher, terminal uintptr) error {
	if ownDir() != "/dev" {
		return nil
	}
	path, err := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", terminal))
	if err != nil {
		return err
	}
	err = unix.Mknod(console, unix.S_IFREG|0o600, 0)
	if errors.Is(err, unix.EEXIST) {
		return nil
	}
	l.Call("mount "+console, unix.SYS_MOUNT, []byte(path+"\x00"), []byte(console+"\x00"), 0, unix.MS_BIND, 0)
	return err
}

// HideTUN removes /dev/net/tun after the network's devices have been created.
func HideTUN() error {
	path := filepath.Join("/dev", deviceTUN)
	if _, err := os.Stat(path); err != nil {
		return nil
	}
	if err := unix.Unmount(path, unix.MNT_DETACH); err != nil && !errors.Is(err, unix.EINVAL) { // not mounted
		return fmt.Errorf("hide %s: %w", path, err)
	}
	if st, err := os.Lstat(path); err != nil || !st.Mode().IsRegular() {
		return err // the machine's /dev is mounted, and stays as it is
	}
	return os.RemoveAll(filepath.Dir(path))
}
