package lab

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// exclusiveFile is the lock file. All users of the machine share it.
	exclusiveFile = "ovnd-lab.lock"
	// exclusiveEnv marks children of the lock's holder, which do not wait. Set it by hand
	// to run tests without the lock.
	exclusiveEnv = "OVND_LAB_EXCLUSIVE"
)

// Shared waits until no program on this machine is [Exclusive], and keeps others from
// becoming so. Packages whose tests start processes or namespaces call it in TestMain, after
// [Enter]; [Main] does so by itself.
func Shared() (release func()) { return hold(unix.LOCK_SH) }

// Exclusive waits until no program on this machine is Exclusive or [Shared], and keeps
// others waiting. `go test ./...` runs packages in parallel, which would disturb tests that
// measure speed: their packages call Exclusive in place of Shared.
//
// release, or the end of the process, frees the lock. Children of the holder, such as the
// workers of a fuzz test, do not wait.
//
// The limit of go test -timeout does not run while a package waits here. But go test ends
// a package one minute after that limit, waiting included. If the lock file cannot be
// opened, Exclusive prints a message and the tests run without the lock.
func Exclusive() (release func()) { return hold(unix.LOCK_EX) }

// hold takes the machine-wide lock, unix.LOCK_EX or unix.LOCK_SH.
func hold(how int) (release func()) {
	if os.Getenv(exclusiveEnv) != "" {
		return func() {}
	}
	path := filepath.Join(os.TempDir(), exclusiveFile)
	f, err := openShared(path)
	if err == nil {
		if err = lock(f, how); err != nil {
			f.Close()
		}
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "lab: running without the lock that keeps other tests away: %v: remove %s\n", err, path)
		return func() {}
	}
	_ = os.Setenv(exclusiveEnv, "1") // fails for invalid names only
	return sync.OnceFunc(func() {
		_ = os.Unsetenv(exclusiveEnv)
		f.Close()
	})
}

// openShared opens a file that every user of the machine may open. It creates the file if
// necessary.
func openShared(path string) (*os.File, error) {
	var last error
	// Another program may have created the file and not yet changed its mode, or may create
	// it between the two attempts below.
	for range 20 {
		// O_CREAT would fail for another user's file in a directory like /tmp (sysctl
		// fs.protected_regular).
		f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW, 0)
		if errors.Is(err, fs.ErrNotExist) {
			f, err = os.OpenFile(path, os.O_RDONLY|os.O_CREATE|os.O_EXCL, 0o666)
			if err == nil {
				if err = f.Chmod(0o666); err != nil { // the umask may have reduced it
					f.Close()
				}
			}
		}
		if err == nil {
			return f, nil
		}
		last = err
		time.Sleep(10 * time.Millisecond)
	}
	return nil, last
}

// lock locks f, and prints a message if it has to wait.
func lock(f *os.File, how int) error {
	err := unix.Flock(int(f.Fd()), how|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		fmt.Fprintf(os.Stderr, "lab: waiting for another program's tests (lock on %s)\n", f.Name())
		for err = syscall.EINTR; errors.Is(err, syscall.EINTR); {
			err = unix.Flock(int(f.Fd()), how)
		}
	}
	return os.NewSyscallError("flock", err)
}
