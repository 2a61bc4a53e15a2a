package proctree

import (
	"slices"
	"strconv"

	"github.com/prometheus/procfs"
)

// Dir returns a process's directory in /proc.
func Dir(pid int) string { return "/proc/" + strconv.Itoa(pid) }

// TCPSockets returns the TCP sockets in the network namespace of the process with the directory dir. It reads /proc,
// which is slow: see [TCPTable]. A socket's St is one of
// unix.BPF_TCP_*, which are the kernel's TCP states. A connected UDP socket is established.
//
//nolint:staticcheck // procfs recommends netlink
func TCPSockets(dir string) (procfs.NetIPSocket, error) {
	fs, err := procfs.NewFS(dir)
	if err != nil {
		return nil, err
	}
	v4, err := fs.NetTCP()
	v6, _ := fs.NetTCP6() // the file does not exist without IPv6
	return procfs.NetIPSocket(slices.Concat(v4, v6)), err
}

// UDPSockets is [TCPSockets] for UDP. It returns no sockets if it cannot read them.
func UDPSockets(dir string) procfs.NetIPSocket {
	fs, err := procfs.NewFS(dir)
	if err != nil {
		return nil
	}
	v4, _ := fs.NetUDP()
	v6, _ := fs.NetUDP6()
	return procfs.NetIPSocket(slices.Concat(v4, v6))
}
