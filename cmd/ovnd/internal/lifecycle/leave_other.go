//go:build !linux

package lifecycle

import (
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest"
)

func hasSwarm(statedir.Paths) bool { return false }

// leaveStopped deletes the identity of a guest that does not run.
func leaveStopped(_ *cli.CLI, paths statedir.Paths, _ bool) error {
	return guest.Forget(paths.GuestDir())
}
