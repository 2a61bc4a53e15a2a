package sandbox

import (
	"os"

	"github.com/ovnd/ovnd/internal/sandbox/internal/shim"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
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

// OpenSlave unlocks and opens the other side of a new pseudo terminal. It does not need
// the terminal's name, which may belong to another /dev/pts.
func OpenSlave(master *os.File) (*os.File, error) {
	return sys.OpenSlave(master)
}
