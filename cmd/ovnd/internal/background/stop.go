package background

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// stopTimeout is longer than a node or guest takes to kill every sandbox and stop.
const stopTimeout = time.Minute

// Stop stops a guest, by a signal if its socket is gone, and waits until it has unlocked its directory.
func Stop(ctx context.Context, paths statedir.Paths) error {
	api, err := ovnd.New(paths.APIHost())
	if err != nil {
		return err
	}
	defer api.Close()
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	_, err = api.Down(ctx)
	if errors.Is(err, ovnd.ErrNoNode) {
		err = terminateGuest(paths)
	}
	if err != nil {
		return err
	}
	if err := paths.WaitStopped(ctx); err != nil {
		return fmt.Errorf("the guest has not stopped (%w): see %s", err, paths.LogFile)
	}
	return nil
}

func terminateGuest(paths statedir.Paths) error {
	pid, running := paths.Running()
	if !running {
		return nil
	}
	if pid <= 0 {
		return errors.New("the guest is starting: try again")
	}
	process, err := os.FindProcess(pid)
	if err != nil {
		return err
	}
	return terminate(process)
}
