package sys

import (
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
