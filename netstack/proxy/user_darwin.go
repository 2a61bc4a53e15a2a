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

// listProcessUsers returns the real and the effective user of each process.
func listProcessUsers() (users []uint32, err error) {
	processes, err := unix.SysctlKinfoProcSlice("kern.proc.all")
	for i := range processes {
		users = append(users, processes[i].Eproc.Pcred.P_ruid, processes[i].Eproc.Ucred.Uid)
	}
	return users, err
}

var soleUser = soleUserRule{self: uint32(os.Geteuid()), sockets: listSockets, processUsers: listProcessUsers}

// admitsUnlisted reports whether a local client counts as this user's although its socket is not listed.
func admitsUnlisted() bool { return soleUser.admits() }

func userCheckLimit() string { return soleUser.describe() }
