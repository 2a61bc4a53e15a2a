package sandbox

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// Run runs a command in a sandbox from the user's terminal, as if it ran without one.
// It returns when no process in the sandbox runs any more. Signals, terminal and job
// control reach the command, which uses the caller's standard files. The exit code is
// the command's, or 128 + n if signal n killed it; with an error it is ExitFailure,
// ExitNotExecutable or ExitNotFound.
//
// When ctx ends, the terminal is closed or this process dies, the sandbox gets SIGTERM
// and, ten seconds later, SIGKILL.
//
// Run handles the process's signals while it runs, so there must be only one Run at a
// time.
func Run(ctx context.Context, spec Spec, cmd Command) (exitCode int, err error) {
	if len(cmd.Args) == 0 {
		return ExitFailure, errors.New("no command given")
	}
	if err := protocol.PrepareSpec(&spec); err != nil {
		return ExitFailure, err
	}
	cmd = cmd.withDefaults()
	if cmd.Dir, err = workdir(cmd.Dir); err != nil {
		return ExitFailure, err
	}
	if err := checkDevices(&spec); err != nil {
		return ExitFailure, err
	}
	code, err := runOnce(ctx, spec, cmd, true)
	if errors.Is(err, protocol.ErrNoProc) {
		if !spec.Test { // `ovnd test` has its own warning
			fmt.Fprintln(cmd.Stderr, "ovnd run: /proc cannot be mounted here (it is masked in a container): the command shares the host's process ids")
		}
		code, err = runOnce(ctx, spec, cmd, false)
	}
	return code, err
}

func (c Command) withDefaults() Command {
	for _, f := range []struct{ file, def **os.File }{
		{&c.Stdin, &os.Stdin},
		{&c.Stdout, &os.Stdout},
		{&c.Stderr, &os.Stderr},
	} {
		if *f.file == nil {
			*f.file = *f.def
		}
	}
	return c
}

// workdir returns dir as an absolute path. An empty dir means the current directory.
func workdir(dir string) (string, error) {
	if dir == "" {
		wd, err := os.Getwd()
		if err != nil {
			return "", nil // removed or unreadable: the command inherits the directory
		}
		return wd, nil
	}
	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", fmt.Errorf("--workdir: %w", err)
	}
	st, err := os.Stat(dir)
	if err == nil && !st.IsDir() {
		err = &os.PathError{Op: "chdir", Path: dir, Err: syscall.ENOTDIR}
	}
	if err != nil {
		return "", fmt.Errorf("--workdir must name a directory of this machine: %w", err)
	}
	return dir, nil
}

// environment returns the caller's environment with HOSTNAME and the command's own
// variables added, and without the caller's proxies.
func environment(spec *Spec, own []string) []string {
	caller := slices.DeleteFunc(os.Environ(), setsProxy)
	return protocol.LastWins(slices.Concat(caller, []string{"HOSTNAME=" + model.Hostname(spec)}, own))
}

// setsProxy reports whether a variable makes programs use a proxy. The machine's
// proxies do not work in a sandbox: loopback addresses of the machine, such as that of
// `ovnd env`, cannot be reached there, and a proxy outside does not know the services.
func setsProxy(variable string) bool {
	name, _, _ := strings.Cut(strings.ToLower(variable), "=")
	kind, ok := strings.CutSuffix(name, "_proxy")
	return ok && slices.Contains([]string{"all", "ftp", "http", "https", "no", "rsync", "socks"}, kind)
}

func runOnce(ctx context.Context, spec Spec, cmd Command, pidns bool) (int, error) {
	tty := sys.ControllingTerminal()
	defer tty.Close()
	cfg := protocol.Config{
		Spec: spec, Args: cmd.Args, Env: environment(&spec, cmd.Env), Dir: cmd.Dir, PIDNS: pidns,
		// A command in a pipeline leaves the foreground to others, such as a pager,
		// until it reads from the terminal itself.
		Foreground: tty.Ours() && sys.IsTerminal(cmd.Stdin.Fd()) && sys.IsTerminal(cmd.Stdout.Fd()),
	}
	return newRunClient(tty, cmd.Stderr).run(ctx, cfg, cmd)
}

// startShim starts the first stage of a shim, which inherits the files.
func startShim(cfg protocol.Config, cmd Command, more ...*os.File) (*exec.Cmd, *protocol.Conn, error) {
	if c := cfg.Container(); c != nil {
		return startShimWith(c.IDs, cfg, cmd, more)
	}
	if ids := testIDs(&cfg.Spec); ids != nil {
		// If the user cannot map them, neither can the node: its containers then have one ID too.
		if proc, control, err := startShimWith(ids, cfg, cmd, more); err == nil {
			return proc, control, nil
		}
	}
	return startShimWith(nil, cfg, cmd, more)
}

// testIDs returns the user's own and subordinate IDs, each mapped to itself, for the command of `ovnd test`. Containers
// on its network need them, because their user namespaces are inside its own. It returns nil for other sandboxes.
func testIDs(spec *Spec) *container.IDs {
	if !spec.Test {
		return nil
	}
	ids, err := container.FindIDs()
	if err != nil {
		return nil
	}
	for _, ranges := range [][]container.IDRange{ids.UIDs, ids.GIDs} {
		for i := range ranges {
			ranges[i].Inside = ranges[i].Outside
		}
	}
	return ids
}

// startShimWith is startShim with the IDs of the shim's user namespace. nil stands for the user's one ID.
func startShimWith(ids *container.IDs, cfg protocol.Config, cmd Command, more []*os.File) (*exec.Cmd, *protocol.Conn, error) {
	control, theirs, err := protocol.ControlPair()
	if err != nil {
		return nil, nil, err
	}
	defer func() { _ = theirs.Close() }()

	flags := unix.CLONE_NEWUSER | unix.CLONE_NEWNS | unix.CLONE_NEWUTS
	if protocol.HasOwnNetwork(&cfg.Spec) && cfg.Container() == nil { // see container.EnterNewNetwork
		flags |= unix.CLONE_NEWNET
	}
	if cfg.PIDNS {
		flags |= unix.CLONE_NEWPID
	}
	if cfg.OwnIPC() {
		flags |= unix.CLONE_NEWIPC
	}
	cfg.Root = os.Geteuid() == 0
	attr := &syscall.SysProcAttr{
		// A separate process group from the caller's: signals that the terminal sends
		// reach the command once, through Run. A task has no relation to the caller's
		// session either.
		Setpgid: cfg.Task == nil,
		Setsid:  cfg.Task != nil,
	}
	if !cfg.Spec.Bare {
		attr.Cloneflags = uintptr(flags)
		cfg.MapOneID(attr)
		attr.AmbientCaps = cfg.SetupCapabilities()
	}
	config, err := protocol.MemFile("ovnd-init", cfg)
	if err != nil {
		return nil, nil, err
	}
	defer func() { _ = config.Close() }()
	proc := &exec.Cmd{
		Path: "/proc/self/exe",
		Args: []string{protocol.ShimName, protocol.StageSetup, cfg.Spec.Name},
		// During the initialisation of a large program's packages the garbage collector
		// would run several times for nothing. The shim turns it on again.
		Env:         append(os.Environ(), "GOGC=off"),
		Stdin:       cmd.Stdin,
		Stdout:      cmd.Stdout,
		Stderr:      cmd.Stderr,
		ExtraFiles:  append([]*os.File{theirs, config}, more...), // from protocol.ControlFD on
		SysProcAttr: attr,
	}
	start := proc.Start
	if ids != nil || cfg.Container() != nil && !cfg.Spec.Bare { // others need no launcher, which a machine may forbid
		start = func() error { return ids.Start(proc) }
	}
	if cfg.Spec.JoinNetwork != 0 {
		start = proc.Start // the IDs are those of the other container
		attr.Cloneflags, attr.UidMappings, attr.GidMappings, attr.AmbientCaps = 0, nil, nil, nil
		done, err := join(&cfg, proc)
		defer done()
		if err != nil {
			_ = control.Close()
			return nil, nil, err
		}
	}
	if err := start(); err != nil {
		_ = control.Close()
		if cfg.Spec.Bare {
			return nil, nil, fmt.Errorf("start the task's init: %w", err)
		}
		return nil, nil, sys.ExplainNamespaces(fmt.Errorf("make namespaces: %w", err), sys.ProcSys)
	}
	if cfg.Task != nil {
		yieldCPU(proc.Process.Pid)
	}
	return proc, control, nil
}

// yieldCPU lowers the share of CPU time for the session of a task's shim.
// The kernel's autogroups (sched(7)) would give it as much as the whole node, which
// forwards packets. The task's command has another session, with an ordinary share.
func yieldCPU(pid int) {
	const nice = "5"
	_ = os.WriteFile(fmt.Sprintf("/proc/%d/autogroup", pid), []byte(nice), 0) //nolint:forbidigo // in /proc; fails on kernels without autogroups
}
