package proctree

import (
	"fmt"
	"net"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

// Both sources list the same sockets, and a table leaves a netlink socket of another protocol alone.
func TestTCPTable(t *testing.T) {
	ln, err := net.ListenTCP("tcp", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	port := ln.Addr().(*net.TCPAddr).Port
	client, err := net.Dial("tcp", fmt.Sprint("127.0.0.1:", port))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	list := func(table *TCPTable, state uint64) (lines []string) {
		sockets, err := table.Sockets(state)
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range sockets {
			if s.LocalPort == uint64(port) || s.RemPort == uint64(port) {
				lines = append(lines, fmt.Sprint(s.LocalAddr, s.LocalPort, s.RemAddr, s.RemPort, s.St, s.RxQueue, s.TxQueue, s.Inode))
			}
		}
		return slices.Compact(slices.Sorted(slices.Values(lines)))
	}
	route, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, unix.NETLINK_ROUTE)
	if err != nil {
		t.Fatal(err)
	}
	diag, proc := OwnTCPTable(), NewTCPTable("/proc/self", route)
	defer diag.Close()
	if proc.diag >= 0 {
		t.Fatal("the table uses a socket of rtnetlink")
	}
	for state, count := range map[uint64]int{unix.BPF_TCP_LISTEN: 1, unix.BPF_TCP_ESTABLISHED: 2, unix.BPF_TCP_CLOSING: 0} {
		if got, want := list(diag, state), list(proc, state); !slices.Equal(got, want) || len(got) != count {
			t.Errorf("state %d: sock_diag has %q, and /proc %q; want %d sockets", state, got, want, count)
		}
	}
	if diag.diag < 0 {
		t.Skip("sock_diag does not work here")
	}
}
