//go:build !linux

package main

import (
	"context"
	"os"

	ovnd "github.com/ovnd/ovnd/api/client"
)

// openFilesDir lists the descriptors of this process, except on Windows.
const openFilesDir = "/dev/fd"

// ownProgram returns the path of this program.
func ownProgram() string {
	path, err := os.Executable()
	if err != nil {
		return os.Args[0]
	}
	return path
}

func newSystemCommands(c *cli) systemCommands { return newGuestOnlyCommands(c) }

// roles lists all roles. A process takes the first one that matches.
func roles() []role {
	return []role{{"guest and command line", always, commandLine}}
}

// start runs the job. There are no sandboxes.
func (f *runFlags) start(ctx context.Context, c *cli, api *ovnd.Client, job *runJob) (code int, err error) {
	return f.runWithProxy(ctx, c, api, job)
}
