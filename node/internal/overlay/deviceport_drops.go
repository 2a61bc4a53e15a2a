package overlay

import (
	"os"
	"sync"
	"syscall"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/dataplane/sched"
)

// watchTUN is [drops.Counters.Watch] for the packets that a TUN device drops from now on, because its queue is
// full. pid is a process in the device's network namespace. The caller may close queue at once.
func watchTUN(c *drops.Counters, queue syscall.Conn, pid int) (stop func()) {
	name := deviceName(queue)
	read := func() uint64 {
		process, err := procfs.NewProc(pid)
		if err != nil {
			return 0
		}
		devices, _ := process.NetDev() // the process may have ended
		return devices[name].TxDropped
	}
	before := read() // the device may be older than this process
	return c.Watch(drops.TaskQueueFull, func() uint64 { return max(read(), before) - before })
}

// watchVeth counts the drops at the packet socket of a veth pair, by a descriptor of its own.
func watchVeth(c *drops.Counters, socket *os.File) (stop func()) {
	fd, err := sched.Dup(socket)
	if err != nil {
		return func() {} // the switch cannot take the socket either
	}
	unwatch := c.Watch(drops.TaskQueueFull, func() uint64 { return drops.OfSocket(fd) })
	return sync.OnceFunc(func() {
		unwatch()
		_ = unix.Close(fd)
	})
}

// deviceName returns the name of a queue's TUN device, or "".
func deviceName(queue syscall.Conn) string {
	var request unix.Ifreq
	if raw, err := queue.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _ = unix.IoctlIfreq(int(fd), unix.TUNGETIFF, &request) })
	}
	return request.Name()
}
