package listeners

import (
	"errors"

	"golang.org/x/sys/unix"
)

// SocketTable lists the machine's TCP or UDP sockets.
func SocketTable(udp bool) ([]TableEntry, error) {
	name := "net.inet.tcp.pcblist_n"
	if udp {
		name = "net.inet.udp.pcblist_n"
	}
	const attempts = 4 // the list may grow between the calls for its size and its content
	for i := 1; ; i++ {
		b, err := unix.SysctlRaw(name)
		if i == attempts || !errors.Is(err, unix.ENOMEM) {
			return parsePCBList(b), err
		}
	}
}
