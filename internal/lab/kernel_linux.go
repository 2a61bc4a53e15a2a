package lab

import (
	"fmt"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// FailCall imitates another kernel: a system call fails in this goroutine, until it ends, and in the processes that it
// starts. Unless flag is 0, only calls with that flag in their second argument fail. 32-bit programs are not affected.
func FailCall(tb TB, number, flag uint32, errno unix.Errno) {
	tb.Helper()
	runtime.LockOSThread() // the thread ends with the goroutine
	const (
		load, equal                = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ
		numberAt, archAt, secondAt = 0, 4, 24 // struct seccomp_data
		is64Bit                    = 1 << 31
	)
	filter := []unix.SockFilter{
		{Code: load, K: archAt},
		{Code: unix.BPF_JMP | unix.BPF_JSET, K: is64Bit, Jf: 6},
		{Code: load, K: numberAt},
		{Code: equal, K: number, Jf: 4},
		{Code: load, K: secondAt},
		{Code: unix.BPF_ALU | unix.BPF_AND, K: flag},
		{Code: equal, K: flag, Jf: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ERRNO | uint32(errno)},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
	}
	_ = unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) // else the next call fails
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if _, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program))); errno != 0 {
		tb.Fatalf("lab: install a seccomp filter: %v", errno)
	}
}

// KernelSince reports whether the kernel has at least this version.
func KernelSince(major, minor int) bool {
	var name unix.Utsname
	_ = unix.Uname(&name) // fails only for a bad pointer
	var hasMajor, hasMinor int
	_, _ = fmt.Sscanf(unix.ByteSliceToString(name.Release[:]), "%d.%d", &hasMajor, &hasMinor) // each release begins so
	return hasMajor > major || hasMajor == major && hasMinor >= minor
}
