package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/netutil/peercred"
)

func NewDownCommand(c *cli.CLI) *cobra.Command {
	return &cobra.Command{
		Use:   "down",
		Short: "Stop the node and the commands on its networks",
		Long: `Stop the node and wait until it has stopped. Commands that "ovnd run" started
end too. The node stays a member of the swarm, and a guest keeps its access: "ovnd up"
starts it again. "ovnd swarm leave" ends both.`,
		Args: cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := c.NeedLocal("down"); err != nil {
				return err
			}
			host, err := c.APIHost()
			if err != nil {
				return err
			}
			err = stopByAPI(cmd.Context(), host)
			if errors.Is(err, ovnd.ErrNoNode) && !c.HostGiven() {
				return stopBySignal(c)
			}
			if err == nil {
				fmt.Fprintln(c.Out, "Node stopped.")
			}
			return err
		},
	}
}

// stopByAPI stops the node that answers at the API's address.
func stopByAPI(ctx context.Context, host string) error {
	api, err := ovnd.New(host)
	if err != nil {
		return err
	}
	defer api.Close()
	// Open the process before telling it to stop: later its PID may belong to another
	// process.
	process, processErr := listener(strings.TrimPrefix(host, "unix://"))
	if processErr == nil {
		defer unix.Close(process) //nolint:errcheck // a pidfd has nothing to lose
	}
	if _, err := api.Down(ctx); err != nil {
		return err
	}
	if processErr != nil {
		return fmt.Errorf("the node is stopping, but this process cannot wait for its end: %w", processErr)
	}
	return waitForExit(process, stopTimeout)
}

// stopBySignal stops a node whose socket is gone, for example because a logout emptied
// $XDG_RUNTIME_DIR. It finds the process by the lock of the state directory.
func stopBySignal(c *cli.CLI) error {
	paths, err := c.Paths()
	if err != nil {
		return err
	}
	process, _, err := paths.Holder()
	if errors.Is(err, os.ErrNotExist) {
		fmt.Fprintf(c.Out, "No node is running in %s.\n", paths.StateDir)
		return nil
	}
	if err != nil {
		return err
	}
	defer unix.Close(process) //nolint:errcheck // a pidfd has nothing to lose
	if err := unix.PidfdSendSignal(process, unix.SIGTERM, nil, 0); err != nil {
		return fmt.Errorf("stop the node: %w", err)
	}
	if err := waitForExit(process, stopTimeout); err != nil {
		return err
	}
	fmt.Fprintln(c.Out, "Node stopped.")
	return nil
}

// listener returns a pidfd of the process that listens on a unix socket.
func listener(socket string) (pidfd int, err error) {
	conn, err := net.Dial("unix", socket)
	if err != nil {
		return -1, err
	}
	defer conn.Close()
	cred, err := peercred.Of(conn)
	if err != nil {
		return -1, err
	}
	if cred.Pid == 0 {
		return -1, errors.New("it runs in another pid namespace")
	}
	return unix.PidfdOpen(int(cred.Pid), 0)
}

// waitForExit waits until the process of a pidfd has ended. The descriptor becomes
// readable then (pidfd_open(2)).
func waitForExit(pidfd int, timeout time.Duration) error {
	for end := time.Now().Add(timeout); ; {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, int(time.Until(end).Milliseconds()))
		switch {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return fmt.Errorf("waiting for the node: %w", err)
		case n == 0:
			return fmt.Errorf("the node did not stop within %v: see its log", timeout)
		default:
			return nil
		}
	}
}
