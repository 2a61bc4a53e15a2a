package budget

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// SocketMemory returns a socket's answer to SO_MEMINFO, or zeros if the kernel does not support it.
func SocketMemory(fd int) (info [unix.SK_MEMINFO_VARS]uint32) {
	size := uint32(unsafe.Sizeof(info))
	_, _, _ = unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(fd), unix.SOL_SOCKET, unix.SO_MEMINFO,
		uintptr(unsafe.Pointer(&info)), uintptr(unsafe.Pointer(&size)), 0)
	return info
}
