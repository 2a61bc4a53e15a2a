package listeners

import (
	"fmt"
	"net"
	"net/netip"
	"os"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/proctree"
)

// InNamespace returns the sockets of a process's network namespace, all with Own set.
func InNamespace(pid int) ([]Socket, error) {
	return read(pid, func(uint64) bool { return true })
}

func list(_ []proctree.Process, own map[int]bool) ([]Socket, error) {
	files := make(map[string]bool)
	for pid := range own {
		if p, err := procfs.NewProc(pid); err == nil {
			targets, _ := p.FileDescriptorTargets() // it may have ended
			for _, target := range targets {
				files[target] = true
			}
		}
	}
	return read(os.Getpid(), func(inode uint64) bool { return files[fmt.Sprintf("socket:[%d]", inode)] })
}

// read returns the listening sockets in the network namespace of a process.
func read(pid int, isOwn func(inode uint64) bool) (sockets []Socket, err error) {
	add := func(protocol string, ip net.IP, port, inode uint64) {
		addr, _ := netip.AddrFromSlice(ip) // 4 or 16 bytes
		sockets = append(sockets, Socket{protocol, netip.AddrPortFrom(addr.Unmap(), uint16(port)), isOwn(inode)})
	}
	tcp, err := proctree.TCPSockets(proctree.Dir(pid))
	for _, l := range tcp {
		if l.St == unix.BPF_TCP_LISTEN {
			add("tcp", l.LocalAddr, l.LocalPort, l.Inode)
		}
	}
	for _, l := range proctree.UDPSockets(proctree.Dir(pid)) {
		if l.RemPort == 0 {
			add("udp", l.LocalAddr, l.LocalPort, l.Inode)
		}
	}
	return sockets, err
}
