//go:build unix

package background

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

func TestCloseInheritedFiles(t *testing.T) {
	// A pipe starts Go's poller. On macOS that is a kqueue, whose entry in /dev/fd has no stat.
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	defer w.Close()
	inherited, err := unix.Dup(int(w.Fd())) // without close-on-exec, as a shell leaves it
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(inherited)
	if err := closeInheritedFiles(); err != nil {
		t.Fatal(err)
	}
	for fd, want := range map[int]int{inherited: unix.FD_CLOEXEC, unix.Stderr: 0} {
		if got, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); err != nil || got != want {
			t.Errorf("descriptor %d has the flags %d, %v, want %d", fd, got, err, want)
		}
	}
}
