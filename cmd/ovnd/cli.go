package main

import (
	"cmp"
	"io"
	"os"
	"runtime"
	"sync/atomic"
	"syscall"

	"github.com/ovnd/ovnd/internal/disk/statedir"
)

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

// paths returns the files of the node that the flags select.
func (c *cli) paths() (statedir.Paths, error) {
	dir := c.stateDirOrEnv()
	if dir == "" && guestOnly() {
		dir = statedir.Default() // the guest's daemon has its socket there, on Linux too
	}
	return statedir.Resolve(dir)
}

func (c *cli) stateDirOrEnv() string {
	return expandHome(cmp.Or(c.stateDir, os.Getenv("OVND_STATE_DIR")))
}

// program returns the beginning of a command line for this node, quoted for a shell.
func (c *cli) program() string {
	if isSSH(c.host) {
		return "ovnd -H " + shellQuote(c.host)
	}
	if c.stateDir != "" {
		return "ovnd --state-dir " + shellQuote(expandHome(c.stateDir))
	}
	return "ovnd"
}

// guestOnlyEnv makes the program behave on Linux as on macOS and Windows. It is for tests.
const guestOnlyEnv = "OVND_GUEST_ONLY"

// guestOnly reports whether this program can start only guests, and no nodes.
func guestOnly() bool { return runtime.GOOS != "linux" || os.Getenv(guestOnlyEnv) != "" }

// stopSignals end a command that runs until it is interrupted.
var stopSignals = []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP}
