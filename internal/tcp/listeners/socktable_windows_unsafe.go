//go:build windows

package listeners

import (
	"net/netip"
	"slices"
	"syscall"
	"unsafe"

	"golang.org/x/sys/windows"
)

// SocketTable lists the machine's TCP or UDP sockets.
func SocketTable(udp bool) ([]TableEntry, error) {
	four, err := readSocketTable(udp, windows.AF_INET)
	if err != nil {
		return nil, err
	}
	six, _ := readSocketTable(udp, windows.AF_INET6) // IPv6 may be turned off
	return append(mibRowOf(udp, false).parse(four), mibRowOf(udp, true).parse(six)...), nil
}

var (
	ipHelper            = windows.NewLazySystemDLL("iphlpapi.dll")
	getExtendedTCPTable = ipHelper.NewProc("GetExtendedTcpTable")
	getExtendedUDPTable = ipHelper.NewProc("GetExtendedUdpTable")
)

func readSocketTable(udp bool, family uintptr) ([]byte, error) {
	const (
		tcpTableOwnerPIDAll = 5
		udpTableOwnerPID    = 1
		attempts            = 4 // the list may grow between two calls
	)
	proc, class := getExtendedTCPTable, uintptr(tcpTableOwnerPIDAll)
	if udp {
		proc, class = getExtendedUDPTable, udpTableOwnerPID
	}
	if err := proc.Find(); err != nil {
		return nil, err
	}
	size := uint32(16 << 10)
	for range attempts {
		b := make([]byte, size)
		status, _, _ := proc.Call(uintptr(unsafe.Pointer(&b[0])), uintptr(unsafe.Pointer(&size)), 0, family, class, 0)
		switch errno := syscall.Errno(status); errno {
		case 0:
			return b, nil
		case windows.ERROR_INSUFFICIENT_BUFFER:
			size += size / 4
		default:
			return nil, errno
		}
	}
	return nil, windows.ERROR_INSUFFICIENT_BUFFER
}

// HasWildcard reports whether a socket has the port of at on all addresses of its family.
func HasWildcard(udp bool, at netip.AddrPort) bool {
	table, _ := SocketTable(udp) // without a list only the bind can tell
	return slices.ContainsFunc(table, func(s TableEntry) bool {
		addr := s.Local.Addr()
		return s.Local.Port() == at.Port() && addr.IsUnspecified() && addr.Is4() == at.Addr().Is4()
	})
}
