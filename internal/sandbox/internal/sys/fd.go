package sys

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// Descriptors returns the descriptors of files. The files still own them.
func Descriptors(files []*os.File) ([]int, error) {
	fds := make([]int, 0, len(files))
	for _, f := range files {
		raw, err := f.SyscallConn() // not Fd, which would make the file blocking
		if err == nil {
			err = raw.Control(func(fd uintptr) { fds = append(fds, int(fd)) })
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", f.Name(), err)
		}
	}
	return fds, nil
}

// CloseFiles closes the files and ignores errors.
func CloseFiles(files []*os.File) {
	for _, f := range files {
		_ = f.Close()
	}
}

// Readable reports whether one of the descriptors has data.
func Readable(fds []int) bool {
	poll := make([]unix.PollFd, len(fds))
	for i, fd := range fds {
		poll[i] = unix.PollFd{Fd: int32(fd), Events: unix.POLLIN}
	}
	n, err := unix.Poll(poll, 0)
	return err == nil && n > 0
}

// CloseFDs closes the descriptors and ignores errors.
func CloseFDs(fds []int) {
	for _, fd := range fds {
		_ = unix.Close(fd)
	}
}

// ClosePIDFD closes fd unless it is -1.
func ClosePIDFD(fd int) {
	if fd >= 0 {
		_ = unix.Close(fd)
	}
}

// LauncherDir is a directory in memory for the launchers of a container, if ExecutableMemfd fails.
const LauncherDir = "/dev/.launchers"

// ExecutableMemfd returns an empty memfd for a program. The error is EACCES if vm.memfd_noexec is 2.
func ExecutableMemfd(name string) (*os.File, error) {
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC|unix.MFD_EXEC)
	if errors.Is(err, unix.EINVAL) { // before Linux 6.3
		fd, err = unix.MemfdCreate(name, unix.MFD_CLOEXEC)
	}
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	return os.NewFile(uintptr(fd), name), nil
}
