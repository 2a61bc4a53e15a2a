package background

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/moby/moby/api/types/swarm"
	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/host/envproxy"
	"github.com/ovnd/ovnd/internal/tcp/handover"
	"github.com/ovnd/ovnd/internal/text/tokentext"
)

const (
	// restartTimeout is how long systemd may take to start the node again.
	restartTimeout = time.Minute
	// restartInterval is the time between two requests meanwhile.
	restartInterval = 50 * time.Millisecond
	// OutsideEnv tells a node that had left its swarm not to join again, whatever its
	// command line says.
	OutsideEnv = "OVND_STAY_OUTSIDE"
)

// ErrNotRunning reports that no node runs in a state directory.
var ErrNotRunning = errors.New("no node is running")

// Upgrade replaces the running node by this program. The tasks keep running, and the other nodes do not
// notice if it is back within ten seconds. Clients of published ports wait meanwhile. before is the old node's status. The error is [ErrNotRunning]
// if there is no node. With check it may wrap [ErrWouldNotStart]. prepare is called just before the node ends.
func Upgrade(ctx context.Context, paths statedir.Paths, check bool, prepare func(types.Status)) (before types.Status, err error) {
	n, err := findNode(paths)
	if errors.Is(err, os.ErrNotExist) {
		return before, ErrNotRunning
	}
	if err != nil {
		return before, err
	}
	defer n.close()
	if before, err = Status(ctx, paths); err != nil {
		return before, err
	}
	startedByUp, outside := inode.SameFile(paths.LogFile, n.file("fd/2")), before.State == string(swarm.LocalNodeStateInactive)
	if !startedByUp && n.variable("NOTIFY_SOCKET") == "" {
		return before, n.foregroundError(ctx)
	}
	if startedByUp {
		n.updateCommandLine(before, paths)
	}
	if check && startedByUp {
		err = n.checkReplace(ctx, paths, outside)
	} else if check {
		name, unit := n.showUnit(ctx)
		err = n.checkUnit(ctx, name, unit)
	}
	if err != nil {
		return before, fmt.Errorf("%w: %w", ErrWouldNotStart, err)
	}
	prepare(before)
	if n.sockets, err = handover.Fetch(ctx, paths.RuntimeDir); err != nil {
		slog.Warn("published ports may refuse clients for a moment", "error", err)
	}
	defer n.sockets.Close()
	if err := endProcess(n.pidfd, unix.SIGKILL); err != nil {
		return before, err
	}
	if !startedByUp {
		defer n.offerSockets(paths)()
		return before, awaitRestart(ctx, paths)
	}
	return before, n.replace(ctx, paths, outside)
}

// foregroundError tells the user how to upgrade a node that an unknown supervisor runs.
func (n *runningNode) foregroundError(ctx context.Context) error {
	err := fmt.Errorf("process %d is a node in the foreground: replace the program %s, kill the node with SIGKILL, and start it again within 10 seconds", n.pid, programOf(n.pid))
	if wrong := n.checkAsStarted(ctx, tokenarg.OwnProgram()); wrong != nil {
		return fmt.Errorf("%w\nFirst correct the following, or this version will not start: %w", err, wrong)
	}
	return err
}

// A runningNode is the process of a running node, with the information that is needed
// to start it again.
type runningNode struct {
	pid, pidfd int
	exe        *os.File // its program, even if the file was replaced
	args, env  []string
	sockets    *handover.Sockets // of its published ports, once it is about to be killed
}

// offerSockets lets the next node inherit the sockets, until stop is called.
func (n *runningNode) offerSockets(paths statedir.Paths) (stop func()) {
	stop, err := n.sockets.Offer(paths.RuntimeDir)
	if err != nil {
		n.sockets.Close() // so that the node can bind the ports itself
		return func() {}
	}
	return stop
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

// updateCommandLine adds what has changed since the node's start.
func (n *runningNode) updateCommandLine(now types.Status, paths statedir.Paths) {
	if now.IPv6 != nil && n.setsIPv6() {
		n.args = append(n.args, IPv6Flag(*now.IPv6))
	}
	n.dropOutdatedAddrs(statedir.LastSwarmAddrs(paths.SwarmDir()))
	if now.Guest != nil {
		n.dropOutdatedToken(now.Guest.InvitationID)
	}
}

// dropOutdatedToken cancels the token of a guest's start if the guest has got another invitation since, from its token
// file. The first one may have expired.
func (n *runningNode) dropOutdatedToken(current string) {
	found, _ := tokentext.Find(n.variable(tokenarg.MovedEnv)) // then it has no ID
	if first, err := guest.InvitationID(found.Token); err == nil && current != "" && first != current {
		n.env = slices.DeleteFunc(n.env, func(v string) bool { return strings.HasPrefix(v, tokenarg.MovedEnv+"=") })
	}
}

// setsIPv6 reports whether the node's command line or environment overrides the remembered IPv6 setting.
func (n *runningNode) setsIPv6() bool {
	return n.variable("OVND_NO_IPV6") != "" || slices.ContainsFunc(n.args, func(arg string) bool {
		return strings.HasPrefix(arg, "--no-ipv6") || strings.HasPrefix(arg, "--ipv6")
	})
}

// dropOutdatedAddrs cancels the addresses on the node's command line that `swarm init` or `swarm join` has replaced.
func (n *runningNode) dropOutdatedAddrs(now statedir.SwarmAddrs) {
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.ParseErrorsAllowlist.UnknownFlags = true
	has := map[string]netip.Addr{"advertise-addr": now.AdvertiseAddr.Addr(), "listen-addr": now.ListenAddr.Addr(), "data-path-addr": now.DataPathAddr}
	for name := range has {
		flags.String(name, "", "")
	}
	_ = flags.Parse(n.args) // the node has accepted them
	flags.Visit(func(f *pflag.Flag) {
		given, err := netip.ParseAddrPort(statedir.ManagerAddr(f.Value.String()))
		if err == nil && has[f.Name].IsValid() && given.Addr() != has[f.Name] {
			n.args = append(n.args, "--"+f.Name+"=")
		}
	})
}

// IPv6Flag returns the argument of `up` that turns IPv6 on or off, whatever the arguments before it say.
func IPv6Flag(on bool) string { return fmt.Sprint("--no-ipv6=", !on) }

// replace starts this program in place of the killed node. If that fails, it starts
// the node's previous program.
func (n *runningNode) replace(ctx context.Context, paths statedir.Paths, outside bool) error {
	stopOffer := n.offerSockets(paths)
	err := StartCommand(ctx, n.reStartCommand(tokenarg.OwnProgram(), paths, outside), paths)
	stopOffer()
	if err == nil {
		return nil
	}
	defer n.offerSockets(paths)() // the node that failed may have taken the offer's place
	previous := n.reStartCommand(fmt.Sprintf("/proc/self/fd/%d", n.exe.Fd()), paths, outside)
	if wrong := StartCommand(context.WithoutCancel(ctx), previous, paths); wrong != nil {
		return fmt.Errorf("%w\nThe previous version does not start either: %w", err, wrong)
	}
	return fmt.Errorf("%w\nThe previous version runs again", err)
}

// reStartCommand returns the node's command line for another program.
func (n *runningNode) reStartCommand(program string, paths statedir.Paths, outside bool) *exec.Cmd {
	args := slices.Clone(n.args[1:])
	// The directory may be relative to a working directory that this process does not
	// know.
	if paths.RuntimeDir == statedir.Run.In(paths.StateDir) || statedir.IsShortRuntimeDir(paths.RuntimeDir) {
		args = append(args, "--state-dir="+paths.StateDir)
	}
	cmd := exec.Command(program, args...)
	cmd.Args[0] = n.args[0]
	cmd.Env = slices.DeleteFunc(slices.Clone(n.env), func(v string) bool {
		return strings.HasPrefix(v, ReadyEnv+"=") || strings.HasPrefix(v, OutsideEnv+"=")
	})
	if outside {
		cmd.Env = append(cmd.Env, OutsideEnv+"=1")
	}
	if dir := n.variable("PWD"); dir != "" {
		if info, err := os.Stat(dir); err == nil && info.IsDir() {
			cmd.Dir = dir
		}
	}
	return cmd
}

// awaitRestart waits until systemd has restarted the killed node, as after a crash.
func awaitRestart(ctx context.Context, paths statedir.Paths) error {
	ctx, cancel := context.WithTimeout(ctx, restartTimeout)
	defer cancel()
	for {
		_, err := Status(ctx, paths)
		if err == nil {
			return nil
		}
		if !backoff.Sleep(ctx, restartInterval) {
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

// OtherProgram returns the path of a process's program, or "" if that is this program or unknown.
func OtherProgram(pid int) string {
	exe := fmt.Sprintf("/proc/%d/exe", pid)
	if _, err := os.Stat(exe); err != nil || inode.SameFile(exe, tokenarg.OwnProgram()) {
		return ""
	}
	return programOf(pid)
}

// RunsThisProgramWith reports whether the running node is this program, and was started with an argument.
func RunsThisProgramWith(paths statedir.Paths, arg string) bool {
	n, err := findNode(paths)
	if err != nil {
		return false
	}
	defer n.close()
	return slices.Contains(n.args, arg) && OtherProgram(n.pid) == ""
}

// Restarter returns a function that replaces this process by a new one with the
// same command line, environment, directory and join token, and with more arguments. Call it before
// anything changes them. Only the proxy variables are those that the process has by then. The function returns an error
// instead if the new process would not start.
func Restarter(joinToken string) func(more ...string) error {
	dir, wrong := os.Getwd()
	env := slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, ReadyEnv+"=") })
	if joinToken != "" {
		env = append(env, tokenarg.MovedEnv+"="+joinToken)
	}
	return func(more ...string) error {
		next := &exec.Cmd{Path: tokenarg.OwnProgram(), Args: slices.Concat(os.Args, more), Env: envproxy.Replace(env), Dir: dir}
		if err := cmp.Or(wrong, checkStart(context.Background(), next)); err != nil {
			return err
		}
		if err := os.Chdir(dir); err != nil {
			return err
		}
		return syscall.Exec(next.Path, next.Args, next.Env)
	}
}
