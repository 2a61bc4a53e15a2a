package main

import (
	"context"
	"os"

	"github.com/moby/term"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// A role is one of the programs that this binary contains. The node starts the binary
// again in other roles, so that users install a single file.
type role struct {
	name string
	// matches reports whether this process was started in the role.
	matches func() bool
	// run returns the exit status.
	run func() int
}

// A role returns notThis if its own code finds that it does not match.
const notThis = -1

func always() bool { return true }

// commandLine runs the command line of this process.
func commandLine() int {
	in, out, errs := term.StdStreams() // on Windows it enables escape sequences
	return execute(context.Background(), &cli.CLI{In: in, Out: out, Err: errs}, os.Args[1:])
}
