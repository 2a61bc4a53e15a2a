package users

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// These are the kernel's structs seccomp_notif, seccomp_notif_resp and seccomp_notif_addfd
// (include/uapi/linux/seccomp.h).
type (
	notification struct {
		ID         uint64
		PID, Flags uint32
		Number     uint32
		Arch       uint32
		At         uint64
		Args       arguments
	}
	response struct {
		ID    uint64
		Value int64
		Error int32
		Flags uint32
	}
	addedFD struct {
		ID                             uint64
		Flags, Source, New, NewFDFlags uint32
	}
)

func installFilter(flags int, program *unix.SockFprog) (listener int, err error) {
	fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, uintptr(flags), uintptr(unsafe.Pointer(program)))
	if errno != 0 {
		return -1, errno
	}
	return int(fd), nil
}

func ioctl[T any](listener int, request uintptr, arg *T) (int, error) {
	n, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(listener), request, uintptr(unsafe.Pointer(arg)))
	if errno != 0 {
		return -1, errno
	}
	return int(n), nil
}

// bytesOf returns the memory of a value without pointers.
func bytesOf[T any](v *T) []byte { return unsafe.Slice((*byte)(unsafe.Pointer(v)), unsafe.Sizeof(*v)) }

func ptrace[T any](request uintptr, thread uint32, addr uintptr, data *T) error {
	if _, _, errno := unix.Syscall6(unix.SYS_PTRACE, request, uintptr(thread), addr, uintptr(unsafe.Pointer(data)), 0, 0); errno != 0 {
		return errno
	}
	return nil
}

// bind is bind(2) with an address as the kernel reads it.
func bind(socket int, addr []byte) error {
	if _, _, errno := unix.Syscall(unix.SYS_BIND, uintptr(socket), uintptr(unsafe.Pointer(&addr[0])), uintptr(len(addr))); errno != 0 {
		return errno
	}
	return nil
}
