//go:build !linux

package main

func newSystemCommands(c *cli) systemCommands { return newGuestOnlyCommands(c) }

// roles lists all roles. A process takes the first one that matches.
func roles() []role {
	return []role{{"guest and command line", always, commandLine}}
}
