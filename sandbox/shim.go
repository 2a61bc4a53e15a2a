package sandbox

import (
	"os"

	"github.com/ovnd/ovnd/internal/proc/proctree"
	"github.com/ovnd/ovnd/sandbox/internal/shim"
	"github.com/ovnd/ovnd/sandbox/internal/sys"
)

// DrainTimeout limits how long the network of a sandbox outlives its processes.
// Stopping a task may take that much longer than its grace period.
const DrainTimeout = shim.DrainTimeout

// MaybeInit runs the shim of a sandbox if this process was started as one, and then
// does not return. Call it first in main, and first in the TestMain of tests that use
// Run. Large programs should also import package early.
func MaybeInit() {
	shim.MaybeInit()
}

// Descendants returns the processes below pid, parents before their children. It includes
// orphans only if pid is a subreaper or PID 1 of its namespace.
func Descendants(pid int) []int {
	return proctree.Below(pid)
}

// CheckWorkdir returns an error if a task cannot start in dir on this machine. It does
// not consider the task's mounts.
func CheckWorkdir(dir string) error {
	return shim.CheckWorkdir(dir)
}

// OpenTerminal creates a pseudo terminal, pty(7).
func OpenTerminal() (master, slave *os.File, err error) {
	return sys.OpenPTY()
}

// OpenSlave unlocks and opens the other side of a new pseudo terminal. It does not need
// the terminal's name, which may belong to another /dev/pts.
func OpenSlave(master *os.File) (*os.File, error) {
	return sys.OpenSlave(master)
}
