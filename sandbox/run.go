package sandbox

import (
	"context"
	"encoding/gob"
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
)

// startConfig is the configuration of an init. It is passed in a memfd, because every
// process of the user could read the token in arguments or environment. The format is
// gob, because arguments need not be UTF-8.
type startConfig struct {
	Spec       Spec
	Args, Env  []string
	Dir        string
	PIDNS      bool  // a pid namespace of its own
	Foreground bool  // start the command in the terminal's foreground
	Task       *Task // nil: the command of Run
	Root       bool  // the user is root
	Check      bool  // end after setting up the sandbox
	Console    bool  // the standard files are a [Console]
}

// Descriptors of an init.
const (
	initControlFD = 3
	initConfigFD  = 4
	initLogFD     = 5 // the folder of the log; of a task only
	firstFreeFD   = 6
)

// taskUser is the user and group ID in the sandbox for a task whose node runs as root.
const taskUser = 1000

var errNoProc = errors.New("/proc cannot be mounted")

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
	if err := prepareSpec(&spec); err != nil {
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
	if errors.Is(err, errNoProc) {
		fmt.Fprintln(cmd.Stderr, "ovnd run: /proc cannot be mounted here (it is masked in a container): the command shares the host's process ids")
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

// workdir returns dir as an absolute path. An empty dir means the current folder.
func workdir(dir string) (string, error) {
	if dir == "" {
		wd, err := os.Getwd()
		if err != nil {
			return "", nil // removed or unreadable: the command inherits the folder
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
		return "", fmt.Errorf("--workdir must name a folder of this machine: %w", err)
	}
	return dir, nil
}

// environment returns the caller's environment with HOSTNAME and the command's own
// variables added, and without the caller's proxies.
func environment(spec *Spec, own []string) []string {
	caller := slices.DeleteFunc(os.Environ(), setsProxy)
	return lastWins(slices.Concat(caller, []string{"HOSTNAME=" + model.Hostname(spec)}, own))
}

// setsProxy reports whether a variable makes programs use a proxy. The machine's
// proxies do not work in a sandbox: loopback addresses of the machine, such as that of
// `ovnd env`, cannot be reached there, and a proxy outside does not know the services.
func setsProxy(variable string) bool {
	name, _, _ := strings.Cut(strings.ToLower(variable), "=")
	kind, ok := strings.CutSuffix(name, "_proxy")
	return ok && slices.Contains([]string{"all", "ftp", "http", "https", "no", "rsync", "socks"}, kind)
}

// lastWins returns env without variables that are set again later or removed.
func lastWins(env []string) []string {
	last := make(map[string]int, len(env))
	for i, kv := range env {
		k, _, _ := strings.Cut(kv, "=")
		last[k] = i
	}
	out := env[:0:0]
	for i, kv := range env {
		if k, _, ok := strings.Cut(kv, "="); ok && last[k] == i {
			out = append(out, kv)
		}
	}
	return out
}

func runOnce(ctx context.Context, spec Spec, cmd Command, pidns bool) (int, error) {
	tty := openTerminal()
	defer tty.close()
	cfg := startConfig{
		Spec: spec, Args: cmd.Args, Env: environment(&spec, cmd.Env), Dir: cmd.Dir, PIDNS: pidns,
		// A command in a pipeline leaves the foreground to others, such as a pager,
		// until it reads from the terminal itself.
		Foreground: tty.ours() && isTerminal(cmd.Stdin.Fd()) && isTerminal(cmd.Stdout.Fd()),
	}
	return newAttendant(tty, cmd.Stderr).run(ctx, cfg, cmd)
}

// controlPair returns the two ends of a control socket. The second one is for a child.
func controlPair() (*packetConn, *os.File, error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, os.NewSyscallError("socketpair", err)
	}
	theirs := os.NewFile(uintptr(fds[1]), "control socket")
	control, err := inheritedConn(fds[0], "control socket")
	if err != nil {
		_ = theirs.Close()
		return nil, nil, err
	}
	return control, theirs, nil
}

// startInit starts the first stage of an init, which inherits the files.
func startInit(cfg startConfig, cmd Command, more ...*os.File) (*exec.Cmd, *packetConn, error) {
	control, theirs, err := controlPair()
	if err != nil {
		return nil, nil, err
	}
	defer func() { _ = theirs.Close() }()

	flags := unix.CLONE_NEWUSER | unix.CLONE_NEWNS | unix.CLONE_NEWUTS
	if hasOwnNetwork(&cfg.Spec) {
		flags |= unix.CLONE_NEWNET
	}
	if cfg.PIDNS {
		flags |= unix.CLONE_NEWPID
	}
	if cfg.ownIPC() {
		flags |= unix.CLONE_NEWIPC
	}
	uid, gid := os.Geteuid(), os.Getegid()
	if cfg.Root = uid == 0; cfg.Root && cfg.Task != nil {
		// Programs that run as root try to change to another user, which is impossible
		// in a sandbox.
		uid, gid = taskUser, taskUser
	}
	attr := &syscall.SysProcAttr{
		// A separate process group from the caller's: signals that the terminal sends
		// reach the command once, through Run. A task has no relation to the caller's
		// session either.
		Setpgid: cfg.Task == nil,
		Setsid:  cfg.Task != nil,
	}
	if !cfg.Spec.Bare {
		attr.Cloneflags = uintptr(flags)
		attr.UidMappings = []syscall.SysProcIDMap{{ContainerID: uid, HostID: os.Geteuid(), Size: 1}}
		attr.GidMappings = []syscall.SysProcIDMap{{ContainerID: gid, HostID: os.Getegid(), Size: 1}}
		attr.AmbientCaps = cfg.setupCapabilities()
	}
	config, err := memFile("ovnd-init", cfg)
	if err != nil {
		return nil, nil, err
	}
	defer func() { _ = config.Close() }()
	proc := &exec.Cmd{
		Path: "/proc/self/exe",
		Args: []string{initName, stageSetup, cfg.Spec.Name},
		// During the initialisation of a large program's packages the garbage collector
		// would run several times for nothing. MaybeInit turns it on again.
		Env:         append(os.Environ(), "GOGC=off"),
		Stdin:       cmd.Stdin,
		Stdout:      cmd.Stdout,
		Stderr:      cmd.Stderr,
		ExtraFiles:  append([]*os.File{theirs, config}, more...), // from initControlFD on
		SysProcAttr: attr,
	}
	start := proc.Start
	if c := cfg.container(); c != nil && c.IDs != nil {
		start = func() error { return c.IDs.Start(proc) }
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
		return nil, nil, explainNamespaces(fmt.Errorf("make namespaces: %w", err), procSys)
	}
	if cfg.Task != nil {
		yieldProcessor(proc.Process.Pid)
	}
	return proc, control, nil
}

// yieldProcessor lowers the share of processor time for the session of a task's init.
// The kernel's autogroups (sched(7)) would give it as much as the whole node, which
// forwards packets. The task's command has another session, with an ordinary share.
func yieldProcessor(pid int) {
	const nice = "5"
	_ = os.WriteFile(fmt.Sprintf("/proc/%d/autogroup", pid), []byte(nice), 0) // fails on kernels without autogroups
}

// memFile returns a memfd that contains v as gob, positioned at its beginning.
func memFile(name string, v any) (*os.File, error) {
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	f := os.NewFile(uintptr(fd), name)
	if err := gob.NewEncoder(f).Encode(v); err != nil {
		_ = f.Close()
		return nil, fmt.Errorf("write %s: %w", name, err)
	}
	if _, err := f.Seek(0, 0); err != nil {
		_ = f.Close()
		return nil, fmt.Errorf("rewind %s: %w", name, err)
	}
	return f, nil
}

// readMemFile decodes a file of memFile into v.
func readMemFile(f *os.File, v any) error {
	if _, err := f.Seek(0, 0); err != nil {
		return fmt.Errorf("rewind %s: %w", f.Name(), err)
	}
	if err := gob.NewDecoder(f).Decode(v); err != nil {
		return fmt.Errorf("read %s: %w", f.Name(), err)
	}
	return nil
}
