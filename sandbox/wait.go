package sandbox

import (
	"fmt"
	"os"
	"os/signal"

	"golang.org/x/sys/unix"
)

// Waiter returns the Path and Args of a task that does nothing until it is told to end.
// It represents a program that runs already.
func Waiter(name string) (path string, args []string) {
	return "/proc/self/exe", []string{initName, stageWait, name}
}

// wait runs the program of Waiter and returns the exit code.
func wait(name string) int {
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, unix.SIGTERM, unix.SIGINT, unix.SIGHUP)
	fmt.Printf("%s: the application runs beside this node and has its own log\n", name)
	<-stop
	return 0
}

// OwnDevices returns nil if this process can create TUN devices in its network
// namespace, and otherwise an error with the reason.
func OwnDevices() error {
	if err := checkTUN(tunPath); err != nil {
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
