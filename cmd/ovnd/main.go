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
	return exitOwnFailure // the last role matches always
}

// execute runs one command line and returns its exit code.
func execute(ctx context.Context, c *cli, args []string) int {
	c.args = args
	out := &stickyWriter{w: c.out}
	c.out = out
	root := newRootCommand(c)
	root.SetArgs(args)
	root.SetIn(c.in)
	root.SetOut(c.out)
	root.SetErr(c.err)
	answered := c.watchSilence(ctx)
	err := root.ExecuteContext(ctx)
	answered()
	if err == nil && out.err != nil {
		err = fmt.Errorf("cannot write the output: %w", out.err)
	}
	if err == nil {
		return 0
	}
	text, code := c.explain(err), exitFailed
	if e, ok := errors.AsType[*exitError](err); ok {
		text, code = e.text, e.code
	} else if e, ok := errors.AsType[dockercli.StatusError](err); ok && e.StatusCode != 0 {
		code = e.StatusCode // of the command that `exec` ran, for example
		if e.Status == fmt.Sprintf("exit status %d", code) {
			text = "" // the reasons have been printed
		}
		text = strings.NewReplacer("docker: ", "", "'docker run --help'", "'ovnd container run --help'").Replace(text)
	}
	if text != "" {
		fmt.Fprintln(c.err, text+c.suggestName(ctx, text))
	}
	return code
}
