package launch

import (
	"errors"
	"fmt"
	"os"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// File returns the program as a file without a name, which can be executed by its descriptor.
func (l *Launcher) File() (*os.File, error) {
	image, err := l.image()
	if err != nil {
		return nil, err
	}
	f, err := sys.ExecutableMemfd("launch")
	if errors.Is(err, unix.EACCES) {
		return temporaryFile(image)
	}
	if err != nil {
		return nil, err
	}
	if _, err := f.Write(image); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// temporaryFile is File for a machine with vm.memfd_noexec=2.
func temporaryFile(image []byte) (*os.File, error) {
	for _, dir := range []string{sys.LauncherDir, os.Getenv("XDG_RUNTIME_DIR"), "/dev/shm", os.TempDir(), "/var/tmp", os.Getenv("HOME")} {
		var system unix.Statfs_t
		if unix.Statfs(dir, &system) != nil || system.Flags&unix.ST_NOEXEC != 0 {
			continue
		}
		if f, err := writeUnnamed(dir, image); err == nil {
			return f, nil
		}
	}
	return nil, errors.New("executable memfds are disabled (vm.memfd_noexec is 2), and no temporary directory allows programs: " +
		"set TMPDIR to a directory on a local file system without noexec")
}

// writeUnnamed returns a read-only descriptor, because the kernel executes no file that is open for writing.
func writeUnnamed(dir string, image []byte) (*os.File, error) {
	syscall.ForkLock.RLock() // a new child would inherit w
	defer syscall.ForkLock.RUnlock()
	w, err := os.OpenFile(dir, unix.O_TMPFILE|os.O_EXCL|os.O_WRONLY, 0o700)
	if err != nil {
		return nil, err
	}
	defer w.Close()
	if _, err := w.Write(image); err != nil {
		return nil, err
	}
	if err := w.Chmod(0o555); err != nil {
		return nil, err
	}
	return os.Open(fmt.Sprintf("/proc/self/fd/%d", w.Fd()))
}
