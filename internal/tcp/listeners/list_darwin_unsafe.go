//go:build darwin

package listeners

import (
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/proctree"
)

// Arguments of proc_info(2), the system call behind libproc, from sys/proc_info.h.
const (
	callPIDInfo    = 2
	callPIDFDInfo  = 3
	flavorListFDs  = 1
	flavorSocket   = 3
	fileTypeSocket = 2
)

// An openFile is a proc_fdinfo.
type openFile struct{ fd, kind uint32 }

// list asks the system for the sockets of each process. The system answers only for this user's processes.
func list(all []proctree.Process, own map[int]bool) (sockets []Socket, err error) {
	var info [xnuInfoLen]byte
	for _, p := range all {
		files, err := openFiles(p.PID)
		if err != nil && p.PID == os.Getpid() {
			return nil, os.NewSyscallError("proc_info", err)
		}
		for _, f := range files {
			if f.kind != fileTypeSocket {
				continue
			}
			_, err := procInfo(callPIDFDInfo, p.PID, flavorSocket, uintptr(f.fd), unsafe.Pointer(&info), len(info))
			if s, ok := parseSocketInfo(&info); ok && err == nil {
				s.Own = own[p.PID]
				sockets = append(sockets, s)
			}
		}
	}
	return sockets, nil
}

func openFiles(pid int) ([]openFile, error) {
	const entryLen = int(unsafe.Sizeof(openFile{}))
	size, err := procInfo(callPIDInfo, pid, flavorListFDs, 0, nil, 0) // with room for some more
	if err != nil {
		return nil, err
	}
	files := make([]openFile, size/entryLen+1)
	size, err = procInfo(callPIDInfo, pid, flavorListFDs, 0, unsafe.Pointer(&files[0]), len(files)*entryLen)
	return files[:size/entryLen], err
}

// procInfo returns the number of bytes that the call has written to buffer, or needs if that is nil.
func procInfo(call, pid, flavor int, arg uintptr, buffer unsafe.Pointer, size int) (int, error) {
	n, _, errno := syscall.Syscall6(unix.SYS_PROC_INFO, uintptr(call), uintptr(pid), uintptr(flavor), arg, uintptr(buffer), uintptr(size))
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}
