package cli

import (
	"cmp"
	"errors"
	"io"
	"os"
	"runtime"
	"sync/atomic"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/text/tokentext"
)

// A CLI has what the commands share: streams and global flags.
type CLI struct {
	Args     []string // of the command line, without the program
	In       io.Reader
	Out, Err io.Writer
	AsDocker bool   // the program was called as docker, whose commands its messages then name
	Small    bool   // the program is ovnd-guest
	Engine   Engine // nil: the program has no client of Docker's API

	asks         atomic.Bool           // whether this command asks a node
	nodeAccepted atomic.Bool           // see [CLI.RefuseOldNode]
	refusal      atomic.Pointer[error] // of an old node; nil: none

	Host     string // of the API, "unix:///path", "ssh://user@server" or "tcp://host:port"; empty: the socket of StateDir
	StateDir string
	LogLevel string
}

// Paths returns the files of the node that the flags select, or else of the CI job's own node, or else of the default one.
func (c *CLI) Paths() (statedir.Paths, error) {
	dir := c.StateDirOrEnv()
	if tokentext.Contains(dir) {
		return statedir.Paths{}, errors.New("OVND_STATE_DIR contains a token: want the path of a directory")
	}
	paths, err := statedir.Resolve(dir)
	if dir == "" && err == nil { // the default directory is this user's
		if own, ok := jobPaths(); ok {
			return own, nil
		}
	}
	if _, running := paths.Running(); err != nil || running { // for a guest's program too: it may be a node of the full one
		return paths, err
	}
	if dir == "" && c.GuestOnly() {
		paths, err = statedir.Resolve(paths.StateDir) // the guest's daemon has its socket there, on Linux too
	}
	return paths.OrRunningFallback(), err
}

// StateDirOrEnv returns the state directory that the user named, or "".
func (c *CLI) StateDirOrEnv() string {
	return expandHome(cmp.Or(c.StateDir, os.Getenv("OVND_STATE_DIR")))
}

// Program returns the beginning of a command line for this node, quoted for a shell.
func (c *CLI) Program() string {
	if IsSSH(c.Host) {
		return "ovnd -H " + ShellQuote(c.Host)
	}
	if c.StateDir != "" {
		return "ovnd --state-dir " + ShellQuote(expandHome(c.StateDir))
	}
	return "ovnd"
}

// GuestOnlyEnv makes the program behave on Linux as on macOS and Windows. It is for tests.
const GuestOnlyEnv = "OVND_GUEST_ONLY"

// GuestOnly reports whether this program can start only guests, and no nodes.
func (c *CLI) GuestOnly() bool {
	return c.Small || runtime.GOOS != "linux" || os.Getenv(GuestOnlyEnv) != ""
}

// FullProgram ends the messages of ovnd-guest about what it lacks.
const FullProgram = "This is ovnd-guest, the small program for guests and sidecars. The full program is in the archive, the package and the image named ovnd."

// NeedsFullProgram returns the error of ovnd-guest for something that it lacks.
func NeedsFullProgram(what string) error {
	return errors.New(what + " needs the full program.\n" + FullProgram)
}

// StopSignals end a command that runs until it is interrupted.
var StopSignals = []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP}

// AddGlobalFlags adds the flags that all commands have.
func (c *CLI) AddGlobalFlags(root *cobra.Command) {
	flags := root.PersistentFlags()
	flags.StringVarP(&c.Host, "host", "H", "", "Node to talk to, as unix:///path or ssh://user@server (env OVND_HOST)")
	flags.StringVar(&c.StateDir, "state-dir", "", "Directory of the node's state (env OVND_STATE_DIR)")
	flags.StringVar(&c.LogLevel, "log-level", "info", `Log messages of this level and above ("debug", "info", "warn", "error")`)
}
