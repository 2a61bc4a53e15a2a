package background

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/host/localsock"
	"github.com/ovnd/ovnd/internal/label"
)

// StopAt stops the node that answers at the API's address, and waits for the end of its process. It writes to
// progress why that takes longer than usual.
func StopAt(ctx context.Context, host string, progress io.Writer) error {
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
	resp, err := api.Down(ctx)
	if err != nil {
		return err
	}
	delay := time.Duration(resp.DrainDelay) * time.Second
	if delay > 0 {
		fmt.Fprintf(progress, "Waiting %v for tasks to drain (label %s).\n", delay, label.DrainDelay)
	}
	if processErr != nil {
		return fmt.Errorf("the node is stopping, but this process cannot wait for its end: %w", processErr)
	}
	return waitForExit(process, delay+stopTimeout)
}

// StopBySignal stops a node whose socket is gone, for example because a logout emptied
// $XDG_RUNTIME_DIR. The error wraps [os.ErrNotExist] if none runs.
func StopBySignal(paths statedir.Paths) error {
	process, _, err := paths.Holder()
	if err != nil {
		return err
	}
	defer unix.Close(process) //nolint:errcheck // a pidfd has nothing to lose
	return endProcess(process, unix.SIGTERM)
}

// endProcess sends a signal to the process of a pidfd, and waits for its end.
func endProcess(pidfd int, signal unix.Signal) error {
	if err := unix.PidfdSendSignal(pidfd, signal, nil, 0); err != nil {
		return fmt.Errorf("stop the node: %w", err)
	}
	return waitForExit(pidfd, stopTimeout)
}

// listener returns a pidfd of the process that listens on a unix socket.
func listener(socket string) (pidfd int, err error) {
	conn, err := net.Dial("unix", socket)
	if err != nil {
		return -1, err
	}
	defer conn.Close()
	cred, err := localsock.PeerOf(conn)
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
