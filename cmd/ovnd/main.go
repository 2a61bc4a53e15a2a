// Command ovnd runs a node of a rootless Docker Swarm and talks to it. It parses
// command lines and prints answers. Package node does the work, behind the Docker
// Engine API on the node's socket, and package sandbox runs programs on networks.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	dockercli "github.com/docker/cli/cli"
	"github.com/moby/term"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
	"github.com/ovnd/ovnd/internal/util/printable"
	"github.com/ovnd/ovnd/internal/util/tokentext"
)

func main() { os.Exit(dispatch()) }

// dispatch runs the role of this process and returns its exit status.
func dispatch() int {
	for _, r := range roles() {
		if !r.matches() {
			continue
		}
		if code := r.run(); code != notThis {
			return code
		}
	}
	return cli.ExitOwnFailure // the last role matches always
}

// A program returns the root command for one of the names of this binary.
type program func(*cli.CLI) *cobra.Command

// execute runs one command line and returns its exit code.
func (p program) execute(ctx context.Context, c *cli.CLI, args []string) int {
	if err := tokenarg.Check(append([]string{"ovnd"}, args...)); err != nil {
		fmt.Fprintln(c.Err, err)
		return cli.ExitFailed
	}
	c.Args = args
	out := &cli.StickyWriter{W: c.Out}
	c.Out = out
	c.Err = printable.Writer{W: c.Err} // errors and warnings quote other nodes, registries and images
	root := p(c)
	root.SetArgs(args)
	root.SetIn(c.In)
	root.SetOut(c.Out)
	root.SetErr(c.Err)
	answered := c.WatchSilence(ctx)
	err := root.ExecuteContext(ctx)
	answered()
	if err == nil && out.Err != nil {
		err = fmt.Errorf("cannot write the output: %w", out.Err)
	}
	if err == nil {
		return 0
	}
	text, code := c.Explain(err), cli.ExitFailed
	if e, ok := errors.AsType[*cli.ExitError](err); ok {
		text, code = cli.WithoutGRPC(e.Text), e.Code
	} else if e, ok := errors.AsType[dockercli.StatusError](err); ok && e.StatusCode != 0 {
		code = e.StatusCode // of the command that `exec` ran, for example
		if e.Status == fmt.Sprintf("exit status %d", code) {
			text = "" // the reasons have been printed
		}
		if !c.AsDocker {
			text = strings.NewReplacer("docker: ", "", "'docker run --help'", "'ovnd container run --help'").Replace(text)
		}
	}
	if text != "" {
		fmt.Fprintln(c.Err, tokentext.Redact(text+c.SuggestName(ctx, text)))
	}
	return code
}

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
func commandLine() int { return program(newRootCommand).run(os.Args[1:]) }

// run runs a command line with the streams of this process.
func (p program) run(args []string) int {
	if len(args) > 0 {
		cobra.MousetrapHelpText = "" // or cobra refuses to run from a shortcut of Windows, as at login
	}
	in, out, errs := term.StdStreams() // on Windows it enables escape sequences
	return p.execute(context.Background(), &cli.CLI{In: in, Out: out, Err: errs}, args)
}
