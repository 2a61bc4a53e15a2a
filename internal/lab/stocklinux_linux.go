package lab

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file imitates the small socket buffers of most distributions. Their sysctls belong to the whole
// machine, so a test cannot set them.

// StockBufferMax is the default of net.core.rmem_max and wmem_max before Linux 6.18, in bytes.
const StockBufferMax = 208 << 10

// ImitateStockLinux cuts SO_RCVBUF and SO_SNDBUF to [StockBufferMax] in this goroutine, until it ends, and in the processes that it
// starts. Unless bufLock is set, SO_BUF_LOCK fails as before Linux 5.14.
func ImitateStockLinux(bufLock bool) error {
	runtime.LockOSThread() // the thread ends with the goroutine
	const (
		load, equal                 = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ
		numberAt, levelAt, optionAt = 0, 24, 32 // struct seccomp_data
	)
	onLock := unix.SECCOMP_RET_ERRNO | uint32(unix.ENOPROTOOPT)
	if bufLock {
		onLock = unix.SECCOMP_RET_ALLOW
	}
	filter := []unix.SockFilter{
		{Code: load, K: numberAt},
		{Code: equal, K: unix.SYS_SETSOCKOPT, Jf: 8},
		{Code: load, K: levelAt},
		{Code: equal, K: unix.SOL_SOCKET, Jf: 6},
		{Code: load, K: optionAt},
		{Code: equal, K: unix.SO_RCVBUF, Jt: 3},
		{Code: equal, K: unix.SO_SNDBUF, Jt: 2},
		{Code: equal, K: unix.SO_BUF_LOCK, Jf: 2},
		{Code: unix.BPF_RET, K: onLock},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
	}
	_ = unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) // else the next call fails
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_NEW_LISTENER, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return fmt.Errorf("install a seccomp filter: %w", errno)
	}
	go supervise(listener)
	return nil
}

// A call is a struct seccomp_notif for setsockopt(2).
type call struct {
	id                           uint64
	thread                       uint32
	_                            [20]byte
	fd, _, option, valueAt, _, _ uint64
}

// A reply is a struct seccomp_notif_resp.
type reply struct {
	id, _    uint64
	errno, _ int32
}

// supervise makes the calls that the filter has stopped, until no thread has the filter.
func supervise(listener uintptr) {
	defer func() { _ = unix.Close(int(listener)) }()
	for events := []unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}}; events[0].Revents&unix.POLLHUP == 0; {
		if _, err := unix.Poll(events, -1); err != nil || events[0].Revents&unix.POLLIN == 0 {
			continue
		}
		// Both requests fail if a signal has interrupted the call. The thread then repeats it.
		var c call
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_RECV, uintptr(unsafe.Pointer(&c))); errno != 0 {
			continue
		}
		r := reply{id: c.id}
		if err := c.run(); err != nil {
			fmt.Fprintln(os.Stderr, "stocklinux:", err)
			r.errno = -int32(unix.EIO)
		}
		_, _, _ = unix.Syscall(unix.SYS_IOCTL, listener, unix.SECCOMP_IOCTL_NOTIF_SEND, uintptr(unsafe.Pointer(&r)))
	}
}

// run sets the option on a copy of the caller's descriptor.
func (c *call) run() error {
	status, readErr := os.ReadFile(fmt.Sprintf("/proc/%d/status", c.thread))
	_, rest, _ := strings.Cut(string(status), "Tgid:")
	var pid int
	if _, err := fmt.Sscan(rest, &pid); err != nil {
		return errors.Join(readErr, err)
	}
	var value [4]byte
	if _, err := unix.ProcessVMReadv(pid, []unix.Iovec{{Base: &value[0], Len: 4}}, []unix.RemoteIovec{{Base: uintptr(c.valueAt), Len: 4}}, 0); err != nil {
		return err
	}
	process, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(process) }()
	socket, err := unix.PidfdGetfd(process, int(c.fd), 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(socket) }()
	return unix.SetsockoptInt(socket, unix.SOL_SOCKET, int(c.option), int(min(binary.NativeEndian.Uint32(value[:]), StockBufferMax)))
}
