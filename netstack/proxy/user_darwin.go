package proxy

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// listSockets lists the machine's TCP or UDP sockets.
func listSockets(udp bool) ([]tableSocket, error) {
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

func isThisUser(uid uint32) bool { return int(uid) == os.Geteuid() }
