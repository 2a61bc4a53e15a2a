package proxy

import (
	"os"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

func isThisUser(uid uint32) bool { return int(uid) == os.Geteuid() }

// listProcessUsers returns the real and the effective user of each process.
func listProcessUsers() (users []uint32, err error) {
	processes, err := unix.SysctlKinfoProcSlice("kern.proc.all")
	for i := range processes {
		users = append(users, processes[i].Eproc.Pcred.P_ruid, processes[i].Eproc.Ucred.Uid)
	}
	return users, err
}

var soleUser = soleUserRule{self: uint32(os.Geteuid()), sockets: listeners.SocketTable, processUsers: listProcessUsers}

// admitsUnlisted reports whether a local client counts as this user's although its socket is not listed.
func admitsUnlisted() bool { return soleUser.admits() }

func userCheckLimit() string { return soleUser.describe() }
