package sys

import "github.com/prometheus/procfs"

// States of TCP sockets (include/net/tcp_states.h).
const (
	TCPEstablished = 1
	TCPSynReceived = 3
	TCPFinWait1    = 4
	TCPLastAck     = 9
	TCPListen      = 10
	TCPClosing     = 11
)

// TCPSockets returns the TCP sockets of a process's network namespace; dir is its directory in
// /proc. There are none if they cannot be read.
func TCPSockets(dir string) procfs.NetTCP {
	fs, err := procfs.NewFS(dir)
	if err != nil {
		return nil
	}
	v4, _ := fs.NetTCP()  //nolint:staticcheck // netlink needs the module tcp_diag, which may be missing
	v6, _ := fs.NetTCP6() //nolint:staticcheck // the same
	return append(v4, v6...)
}
