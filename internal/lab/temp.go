package lab

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// TempDir returns a new directory in memory that only processes in the lab can see. It
// is removed with the lab. If the program is killed, an empty directory remains.
func (l *Lab) TempDir() string {
	l.tb.Helper()
	dir, err := os.MkdirTemp("", "ovnd-lab-")
	if err != nil {
		l.tb.Fatalf("lab: %v", err)
	}
	l.tb.Cleanup(func() { _ = os.Remove(dir) })
	if err := unix.Mount("tmpfs", dir, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=700"); err != nil {
		l.tb.Fatalf("lab: mount on %s: %v", dir, err)
	}
	l.tb.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) }) // with everything mounted in it
	return dir
}

// MemDir returns a new directory in memory that has no path, so that nothing remains of it even after a kill. A
// process that inherits it as descriptor N finds it at /proc/self/fd/N. The caller closes it.
func (l *Lab) MemDir() *os.File {
	l.tb.Helper()
	path := l.TempDir()
	dir, err := os.Open(path)
	if err == nil {
		err = errors.Join(unix.Unmount(path, unix.MNT_DETACH), os.Remove(path))
	}
	if err != nil {
		l.tb.Fatalf("lab: %v", err)
	}
	return dir
}

// NSPath returns a path to a host's network namespace, for programs that take one
// and may have no access to /proc.
func (l *Lab) NSPath(h *Host) string {
	l.tb.Helper()
	path := filepath.Join(l.TempDir(), h.name)
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		l.tb.Fatalf("lab: %v", err)
	}
	f.Close()
	source := fmt.Sprintf("/proc/self/fd/%d", h.ns.Fd())
	if err := unix.Mount(source, path, "", unix.MS_BIND, ""); err != nil {
		l.tb.Fatalf("lab: mount the namespace of %s: %v", h.name, err)
	}
	return path
}
