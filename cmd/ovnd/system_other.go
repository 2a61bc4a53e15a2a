//go:build !linux

package main

import "github.com/ovnd/ovnd/cmd/ovnd/internal/cli"

func newSystemCommands(c *cli.CLI) systemCommands { return newGuestOnlyCommands(c) }

// roles lists all roles. A process takes the first one that matches.
func roles() []role {
	return []role{{"guest and command line", always, commandLine}}
}
