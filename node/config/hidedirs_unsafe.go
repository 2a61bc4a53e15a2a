package config

import (
	"errors"
	"fmt"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// mountInNamespaces mounts an empty file system on each path, relative to the root
// directory, in other namespaces. Only a process with a single thread may enter a user
// namespace, and a Go program has several. So a forked child does it, which only makes
// system calls.
func mountInNamespaces(fds [3]int, paths []*byte) error {
	fstype, _ := unix.BytePtrFromString("tmpfs")
	options, _ := unix.BytePtrFromString("mode=0555,size=4k")
	var all, old [8]byte
	for i := range all {
		all[i] = 0xff
	}
	// The child must not run this program's signal handlers.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if _, _, errno := unix.RawSyscall6(unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK, uintptr(unsafe.Pointer(&all)), uintptr(unsafe.Pointer(&old)), 8, 0, 0); errno != 0 {
		return fmt.Errorf("block signals: %w", errno)
	}
	pid, errno := forkMount(fds, paths, fstype, options)
	_, _, _ = unix.RawSyscall6(unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK, uintptr(unsafe.Pointer(&old)), 0, 8, 0, 0)
	if errno != 0 {
		return fmt.Errorf("fork: %w", errno)
	}
	var status unix.WaitStatus
	for {
		_, err := unix.Wait4(int(pid), &status, unix.WALL, nil)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return fmt.Errorf("wait for the mounts: %w", err)
		}
		if status.ExitStatus() != 0 {
			return fmt.Errorf("mount in the task's namespace: %w", syscall.Errno(status.ExitStatus()))
		}
		return nil
	}
}

// forkMount returns in the parent only. The child has one thread of the Go
// runtime: it must not allocate, grow its stack or touch a lock.
//
//go:norace
//go:nosplit
func forkMount(fds [3]int, paths []*byte, fstype, options *byte) (pid uintptr, errno syscall.Errno) {
	pid, _, errno = syscall.RawSyscall6(unix.SYS_CLONE, 0, 0, 0, 0, 0, 0)
	if errno != 0 || pid != 0 {
		return pid, errno
	}
	_, _, errno = syscall.RawSyscall(unix.SYS_SETNS, uintptr(fds[0]), unix.CLONE_NEWUSER, 0)
	if errno == 0 {
		_, _, errno = syscall.RawSyscall(unix.SYS_SETNS, uintptr(fds[1]), unix.CLONE_NEWNS, 0)
	}
	if errno == 0 {
		_, _, errno = syscall.RawSyscall(unix.SYS_FCHDIR, uintptr(fds[2]), 0, 0)
	}
	for i := 0; i < len(paths) && errno == 0; i++ {
		_, _, errno = syscall.RawSyscall6(unix.SYS_MOUNT, uintptr(unsafe.Pointer(fstype)), uintptr(unsafe.Pointer(paths[i])),
			uintptr(unsafe.Pointer(fstype)), unix.MS_RDONLY|unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, uintptr(unsafe.Pointer(options)), 0)
	}
	for {
		_, _, _ = syscall.RawSyscall(unix.SYS_EXIT_GROUP, uintptr(errno), 0, 0)
	}
}
