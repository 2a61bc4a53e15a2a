package sandbox

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/proc/proctree"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// Waiter returns the Path and Args of a task that does nothing until it is told to end.
// It represents a program that runs already.
func Waiter(name string) (path string, args []string) {
	return "/proc/self/exe", []string{protocol.ShimName, protocol.StageWait, name}
}

// OwnDevices returns nil if this process can create TUN devices in its network
// namespace, and otherwise an error with the reason.
func OwnDevices() error {
	if err := sys.CheckTUN(sys.TUNPath); err != nil {
		return err
	}
	head := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var caps [2]unix.CapUserData
	if err := unix.Capget(&head, &caps[0]); err != nil {
		return fmt.Errorf("read own capabilities: %w", err)
	}
	if caps[0].Effective&(1<<unix.CAP_NET_ADMIN) == 0 {
		return fmt.Errorf("CAP_NET_ADMIN is missing: in a container, start it with --cap-add NET_ADMIN: %w", unix.EPERM)
	}
	return nil
}

// IsInit reports whether a process is the shim of a sandbox, of any version.
func IsInit(pid int) bool {
	args := proctree.Args(pid)
	return len(args) > 0 && args[0] == protocol.ShimName
}
