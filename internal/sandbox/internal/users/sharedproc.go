package users

import (
	"encoding/binary"
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/proctree"
)

// A container with Mode.SharedProc has no PID namespace, and its /proc/sys is usually read-only. The server makes up
// for the two consequences that ordinary images meet.

// kill gives the process IDs 1 and -1 the meaning that they have in a PID namespace: the container's command, and its
// other processes except the caller. The kernel would signal the job's init, or all processes of the job.
func (c *call) kill(a arguments) result {
	if err := c.hold(); errors.Is(err, errInterrupted) { // an untraceable caller may repeat the signal, which harms less
		return outcome(err)
	}
	command, signal := c.server.cfg.Command(), unix.Signal(int32(a[1]))
	if int32(a[0]) == 1 {
		return outcome(unix.Kill(command, signal))
	}
	caller, _ := statusField(c.PID, "Tgid", 10) // it may have ended
	all, err := proctree.List()
	for _, p := range proctree.Descendants(all, os.Getpid()) {
		if p.PID != int(caller) && p.PID != command {
			_ = unix.Kill(p.PID, signal) // the same
		}
	}
	return outcome(err)
}

// bindLowPort lets each user listen on ports below 1024, as ip_unprivileged_port_start does in other containers. The
// shim may bind them because it owns the user namespace of the container's network. It has no such right in the
// machine's network, so the kernel still refuses them there.
func (c *call) bindLowPort(a arguments) result {
	const firstUnprivileged = 1024
	addr := make([]byte, min(uint32(a[2]), unix.SizeofSockaddrInet6))
	if len(addr) < unix.SizeofSockaddrInet4 || c.read(a[1], addr) != nil {
		return byKernel
	}
	family, port := binary.NativeEndian.Uint16(addr), binary.BigEndian.Uint16(addr[2:])
	if family != unix.AF_INET && family != unix.AF_INET6 || port == 0 || port >= firstUnprivileged {
		return byKernel
	}
	caller, _ := statusField(c.PID, "Tgid", 10)          // 0 fails next
	process, _ := c.keep(unix.PidfdOpen(int(caller), 0)) // and so does -1
	socket, err := c.keep(unix.PidfdGetfd(process, int(int32(a[0])), 0))
	if err != nil {
		return byKernel
	}
	if err := c.hold(); err != nil {
		return outcome(err)
	}
	return outcome(bind(socket, addr))
}
