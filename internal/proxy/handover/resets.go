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

// makeAbortive makes the kernel reset the TCP connections of the process at the other end of conn, once that is killed.
// Up to 0.11 a node does not arrange that itself, so its clients would take half of a download for all of it.
// It needs Linux 5.6, and the right to trace the process (ptrace(2)).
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
			_ = unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}) // every socket has it
		}
		_ = unix.Close(fd) // a copy
	}
	return err
}

// isSending reports whether fd is a TCP connection whose own data has not ended yet.
func isSending(fd int) bool {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	return err == nil && (info.State == unix.BPF_TCP_ESTABLISHED || info.State == unix.BPF_TCP_CLOSE_WAIT)
}
