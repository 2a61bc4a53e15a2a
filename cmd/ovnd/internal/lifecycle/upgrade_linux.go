package lifecycle

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/api/types/swarm"
	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/background"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

const (
	// restartTimeout is how long systemd may take to start the node again.
	restartTimeout = time.Minute
	// restartInterval is the time between two requests meanwhile.
	restartInterval = 50 * time.Millisecond
	// outsideEnv tells a node that had left its swarm not to join again, whatever its
	// command line says.
	outsideEnv = "OVND_STAY_OUTSIDE"
)

func NewUpgradeCommand(c *cli.CLI) *cobra.Command {
	return &cobra.Command{
		Use:   "upgrade",
		Short: "Replace the running node by this version and keep its tasks running",
		Long: `Replace the running node by this program, with the same options. Tasks and commands
of "ovnd run" go on. Their connections to each other and to services pause for
about a second. Connections to the outside, and those through proxies and published
ports, end. If this version does not start, the previous one does again.

Upgrade one node after the other, managers last. On a guest, commands and connections
end, and containers with a restart policy start again.`,
		Example: `  go install ./cmd/ovnd && ovnd upgrade`,
		Args:    cli.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return upgrade(cmd.Context(), c)
		},
	}
}

func upgrade(ctx context.Context, c *cli.CLI) error {
	paths, err := c.Paths()
	if err != nil {
		return err
	}
	host := paths.APIHost()
	if s, err := cli.Status(ctx, host); err == nil && s.Guest != nil && !hasGuest(paths) {
		return fmt.Errorf("an ephemeral guest cannot come back as itself: run \"%[1]s down\", and \"%[1]s up --join TOKEN\" with this version", c.Program())
	}
	old, err := findNode(paths)
	if errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("no node is running in %s: \"%s up\" starts this version", paths.StateDir, c.Program())
	}
	if err != nil {
		return err
	}
	defer old.close()
	before, err := cli.Status(ctx, host)
	if err != nil {
		return err
	}
	old.outside = before.State == string(swarm.LocalNodeStateInactive)
	switch {
	case old.inBackground(paths):
		err = old.replace(ctx, paths)
	case old.variable("NOTIFY_SOCKET") != "":
		err = old.restartBySystemd(ctx, host)
	default:
		return fmt.Errorf("process %d is a node in the foreground: replace the program %s, and have what started the node kill it (SIGKILL) and start it again within 10 seconds", old.pid, old.program())
	}
	if err != nil {
		return err
	}
	after, err := cli.Status(ctx, host)
	if err != nil {
		return err
	}
	if after.Guest != nil {
		fmt.Fprintf(c.Out, "The guest runs version %s now, after %s. Its commands and connections have ended.\n", after.Version, before.Version)
	} else {
		fmt.Fprintf(c.Out, "The node runs version %s now, after %s. Its tasks go on.\n", after.Version, before.Version)
	}
	if after.Error != "" { // for example, the swarm is locked
		fmt.Fprintf(c.Err, "WARNING: %s\n", cli.InOwnName(after.Error))
	}
	if own, err := os.Executable(); err == nil && !sameProgram(after.PID, own) {
		fmt.Fprintf(c.Err, "WARNING: systemd has started another program than this one, %s. Install this version there, or run \"%s enable\", then upgrade again.\n", programOf(after.PID), c.Program())
	}
	return nil
}

// A runningNode is the process of a running node, with the information that is needed
// to start it again.
type runningNode struct {
	pid, pidfd int
	exe        *os.File // its program, even if the file was replaced
	args, env  []string
	outside    bool // in no swarm
}

// findNode returns the node that runs in these directories. The error wraps
// [os.ErrNotExist] if there is none.
func findNode(paths statedir.Paths) (*runningNode, error) {
	pidfd, pid, err := paths.Holder()
	if err != nil {
		return nil, err
	}
	n := &runningNode{pid: pid, pidfd: pidfd}
	n.args, err = n.strings("cmdline")
	if err == nil {
		n.env, err = n.strings("environ")
	}
	if err == nil {
		n.exe, err = os.Open(n.file("exe"))
	}
	if err != nil || len(n.args) == 0 {
		n.close()
		return nil, fmt.Errorf("the node's process cannot be examined: %w", err)
	}
	return n, nil
}

func (n *runningNode) close() {
	_ = unix.Close(n.pidfd)
	_ = n.exe.Close() // nil is an error only
}

func (n *runningNode) file(name string) string { return fmt.Sprintf("/proc/%d/%s", n.pid, name) }

// strings reads a file of /proc with strings that end with NUL.
func (n *runningNode) strings(name string) ([]string, error) {
	text, err := os.ReadFile(n.file(name))
	return strings.Split(string(bytes.TrimSuffix(text, []byte{0})), "\x00"), err
}

func (n *runningNode) variable(name string) string {
	for _, v := range n.env {
		if value, ok := strings.CutPrefix(v, name+"="); ok {
			return value
		}
	}
	return ""
}

func (n *runningNode) program() string { return programOf(n.pid) }

// inBackground reports whether `up` started the node in the background: its standard
// error is then the log file.
func (n *runningNode) inBackground(paths statedir.Paths) bool {
	return statedir.SameFile(paths.LogFile, n.file("fd/2"))
}

// kill ends the node at once. Its tasks keep running, and the other nodes do not notice
// if it is back within ten seconds.
func (n *runningNode) kill() error {
	if err := unix.PidfdSendSignal(n.pidfd, unix.SIGKILL, nil, 0); err != nil {
		return fmt.Errorf("end the node's process: %w", err)
	}
	return waitForExit(n.pidfd, stopTimeout)
}

// replace kills the node and starts this program in its place. If that fails, it starts
// the node's previous program.
func (n *runningNode) replace(ctx context.Context, paths statedir.Paths) error {
	if err := n.kill(); err != nil {
		return err
	}
	err := background.StartCommand(ctx, n.restartCommand("/proc/self/exe", paths), paths)
	if err == nil {
		return nil
	}
	previous := n.restartCommand(fmt.Sprintf("/proc/self/fd/%d", n.exe.Fd()), paths)
	if wrong := background.StartCommand(context.WithoutCancel(ctx), previous, paths); wrong != nil {
		return fmt.Errorf("%w\nThe previous version does not start either: %w", err, wrong)
	}
	return fmt.Errorf("%w\nThe previous version runs again", err)
}

// restartCommand returns the node's command line for another program.
func (n *runningNode) restartCommand(program string, paths statedir.Paths) *exec.Cmd {
	args := slices.Clone(n.args[1:])
	// The directory may be relative to a working directory that this process does not
	// know.
	if paths.RuntimeDir == filepath.Join(paths.StateDir, "run") {
		args = append(args, "--state-dir="+paths.StateDir)
	}
	cmd := exec.Command(program, args...)
	cmd.Args[0] = n.args[0]
	cmd.Env = slices.DeleteFunc(slices.Clone(n.env), func(v string) bool {
		return strings.HasPrefix(v, background.ReadyEnv+"=") || strings.HasPrefix(v, outsideEnv+"=")
	})
	if n.outside {
		cmd.Env = append(cmd.Env, outsideEnv+"=1")
	}
	// The first release leaves a token that was an argument in the variable for users.
	if token := n.variable(tokenarg.Env); token != "" && n.variable(tokenarg.MovedEnv) == "" {
		cmd.Env = append(cmd.Env, tokenarg.MovedEnv+"="+token)
	}
	if dir := n.variable("PWD"); dir != "" {
		if info, err := os.Stat(dir); err == nil && info.IsDir() {
			cmd.Dir = dir
		}
	}
	return cmd
}

// restartBySystemd lets systemd restart the node, as after a crash.
func (n *runningNode) restartBySystemd(ctx context.Context, host string) error {
	if err := n.kill(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, restartTimeout)
	defer cancel()
	for {
		_, err := cli.Status(ctx, host)
		if err == nil {
			return nil
		}
		select {
		case <-time.After(restartInterval):
		case <-ctx.Done():
			return fmt.Errorf("systemd has not started the node again within %v: see \"systemctl --user status ovnd\"", restartTimeout)
		}
	}
}

// programOf returns the path of a process's program.
func programOf(pid int) string {
	path, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
	if err != nil {
		return "unknown"
	}
	return strings.TrimSuffix(path, " (deleted)")
}

// sameProgram reports whether a process runs the program at path.
func sameProgram(pid int, path string) bool {
	a, err := os.Stat(fmt.Sprintf("/proc/%d/exe", pid))
	b, wrong := os.Stat(path)
	return err != nil || wrong != nil || os.SameFile(a, b)
}
