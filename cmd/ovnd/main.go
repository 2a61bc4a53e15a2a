// Command ovnd runs a node of a rootless Docker Swarm and talks to it. It parses
// command lines and prints answers. Package node does the work, behind the Docker
// Engine API on the node's socket, and package sandbox runs programs on networks.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync/atomic"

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

// Exit codes, as Docker's.
const (
	exitFailed        = 1
	exitBadFormat     = 64  // the template of --format is wrong
	exitNotExecutable = 126 // `run` cannot execute its command
	exitNotFound      = 127 // `run` did not find its command
	exitOwnFailure    = 125 // a flag is wrong, or `run` failed before its command started
)

// An exitError is an error with an exit code of its own. Its text is printed
// unless it is empty.
type exitError struct {
	code int
	text string
}

// exit returns an [exitError].
func exit(code int, text string) error { return &exitError{code, text} }

func (e *exitError) Error() string { return e.text }

// A cli has what the commands share: streams and global flags.
type cli struct {
	args     []string // of the command line, without the program
	in       io.Reader
	out, err io.Writer

	asks     atomic.Bool // whether this command asks a node
	host     string      // of the API, "unix:///path", "ssh://user@server" or "tcp://host:port"; empty: the socket of stateDir
	stateDir string
	logLevel string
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

// A stickyWriter remembers the first write error, so that callers need not check every
// line that they print.
type stickyWriter struct {
	w   io.Writer
	err error
}

func (s *stickyWriter) Write(p []byte) (int, error) {
	n, err := s.w.Write(p)
	if s.err == nil {
		s.err = err
	}
	return n, err
}

// underlying returns the writer behind a stickyWriter, which may be a file.
func underlying(w io.Writer) io.Writer {
	if s, ok := w.(*stickyWriter); ok {
		return s.w
	}
	return w
}
