package handover

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/host/localsock"
)

// makeAbortive makes the kernel reset the TCP connections of the process at the other end of conn when that process is
// killed. A node up to 0.11 does not arrange this itself, so its clients would mistake a truncated download for a complete
// one. makeAbortive needs Linux 5.6, and the right to trace the process (ptrace(2)).
func makeAbortive(conn net.Conn) error {
	peer, err := localsock.PeerOf(conn)
	if err != nil {
		return err
	}
	process, err := unix.PidfdOpen(int(peer.Pid), 0)
	if err != nil {
		return os.NewSyscallError("pidfd_open", err)
	}
	defer unix.Close(process) //nolint:errcheck // nothing was written
	entries, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", peer.Pid))
	for _, entry := range entries {
		number, _ := strconv.Atoi(entry.Name()) // all names are numbers
		fd, err := unix.PidfdGetfd(process, number, 0)
		if errors.Is(err, unix.EBADF) { // closed meanwhile
			continue
		}
		if err != nil {
			return os.NewSyscallError("pidfd_getfd", err)
		}
		if isSending(fd) {
			_ = unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}) // every socket supports SO_LINGER
		}
		_ = unix.Close(fd) // a copy
	}
	return err
}

// isSending reports whether fd is a TCP connection that has not closed its sending direction yet.
func isSending(fd int) bool {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	return err == nil && (info.State == unix.BPF_TCP_ESTABLISHED || info.State == unix.BPF_TCP_CLOSE_WAIT)
}
