// Package entry has what the main packages of ovnd and ovnd-guest share: how a command line runs, the commands of
// both, the sections of the help text, and the first process of a container.
//
// Both programs have the packages entry, cli, status, check, startup and connect. Only the full program has Docker's
// client (dockerapi), nodes (lifecycle), network devices (sandboxed) and the other commands.
package entry

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/moby/term"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
	"github.com/ovnd/ovnd/internal/text/printable"
	"github.com/ovnd/ovnd/internal/text/tokentext"
)

// A Program is a tree of commands.
type Program struct {
	Root func(*cli.CLI) *cobra.Command
	// Translate may turn a command's error into a [cli.ExitError]. It may be nil.
	Translate func(*cli.CLI, error) error
}

// Execute runs one command line and returns its exit code.
func (p Program) Execute(ctx context.Context, c *cli.CLI, args []string) int {
	if err := tokenarg.Check(append([]string{"ovnd"}, args...)); err != nil {
		fmt.Fprintln(c.Err, err)
		return cli.ExitFailed
	}
	c.Args = args
	out := &cli.StickyWriter{W: c.Out}
	c.Out = out
	c.Err = printable.Writer{W: c.Err} // errors and warnings quote other nodes, registries and images
	root := p.Root(c)
	refuseEmptyOptions(root, c)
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
	if p.Translate != nil {
		err = p.Translate(c, err)
	}
	text, code := c.Explain(err), cli.ExitFailed
	if e, ok := errors.AsType[*cli.ExitError](err); ok {
		text, code = cli.WithoutGRPC(e.Text), e.Code
	}
	if text != "" {
		fmt.Fprintln(c.Err, tokentext.Redact(text+c.SuggestName(ctx, text)))
	}
	return code
}

// NewCLI returns a CLI with the streams of this process.
func NewCLI() *cli.CLI {
	if len(os.Args) > 1 {
		cobra.MousetrapHelpText = "" // or cobra refuses to run from a shortcut of Windows, as at login
	}
	in, out, errs := term.StdStreams() // on Windows it enables escape sequences
	return &cli.CLI{In: in, Out: out, Err: errs}
}
