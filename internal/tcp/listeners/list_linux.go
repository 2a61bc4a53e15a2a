package listeners

import (
	"fmt"
	"net"
	"net/netip"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/proctree"
)

// InNamespace returns the sockets of a process's network namespace, all with Own set.
func InNamespace(pid int) ([]Socket, error) {
	return In(proctree.NewTCPTable(proctree.Dir(pid), -1))
}

// In is [InNamespace] for the namespace of a table.
func In(table *proctree.TCPTable) ([]Socket, error) {
	return read(table, func(uint64) bool { return true })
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
	table := proctree.OwnTCPTable()
	defer table.Close()
	return read(table, func(inode uint64) bool { return files[fmt.Sprintf("socket:[%d]", inode)] })
}

// read returns the listening sockets in the network namespace of a table.
func read(table *proctree.TCPTable, isOwn func(inode uint64) bool) (sockets []Socket, err error) {
	add := func(protocol string, ip net.IP, port, inode uint64) {
		addr, _ := netip.AddrFromSlice(ip) // 4 or 16 bytes
		sockets = append(sockets, Socket{protocol, netip.AddrPortFrom(addr.Unmap(), uint16(port)), isOwn(inode)})
	}
	tcp, err := table.Sockets(unix.BPF_TCP_LISTEN)
	for _, l := range tcp {
		add("tcp", l.LocalAddr, l.LocalPort, l.Inode)
	}
	for _, l := range proctree.UDPSockets(table.Dir()) {
		if l.RemPort == 0 {
			add("udp", l.LocalAddr, l.LocalPort, l.Inode)
		}
	}
	return sockets, err
}
