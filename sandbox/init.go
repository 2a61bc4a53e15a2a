package sandbox

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"slices"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/sandbox/container"
)

// Names of an init process, as ps shows them.
const (
	initName      = "ovnd-init"
	stageSetup    = "setup"
	stageDevices  = "devices"
	stageAttached = "attached"
	stageJoin     = "join"
	stageFiles    = "files"
	stageWait     = "wait" // a process that only waits until it is told to end
)

// An initConfig is the configuration that an init has received, with its own state.
type initConfig struct {
	startConfig

	// Descriptors that only the resident has: Task.Cgroup, and the user namespace of a
	// container's commands.
	cgroup, users int
	// first is the running command of a container.
	first *container.Command
}

// MaybeInit runs the init of a sandbox if this process was started as one, and then
// does not return. Call it first in main, and first in the TestMain of tests that use
// Run. Large programs should also import package early.
func MaybeInit() {
	if len(os.Args) < 3 || os.Args[0] != initName {
		return
	}
	switch os.Args[1] {
	case stageWait:
		os.Exit(wait(os.Args[2]))
	case stageDevices:
		os.Exit(devicesStage())
	case stageAttached:
		os.Exit(attachedStage())
	case stageJoin:
		os.Exit(startJoined())
	case stageFiles:
		os.Exit(serveFiles())
	}
	debug.SetGCPercent(100) // see startInit
	// Capabilities and the command's PR_SET_PDEATHSIG belong to a thread.
	runtime.LockOSThread()
	control, err := inheritedConn(dupCloexec(initControlFD), "control socket")
	if err != nil {
		fmt.Fprintln(os.Stderr, "ovnd run: this command is internal and cannot be called directly:", err)
		os.Exit(ExitFailure)
	}
	var cfg initConfig
	var fds []int
	switch os.Args[1] {
	case stageSetup:
		cfg, fds, err = setup()
	default:
		err = fmt.Errorf("unknown stage %q of the init", os.Args[1])
	}
	if err == nil {
		_ = unix.Close(initControlFD)
		_ = unix.Close(initConfigFD)
		err = reside(control, cfg, fds)
	}
	if err != nil {
		m := controlMessage{Kind: controlFailed, Code: exitCode(err), Text: err.Error()}
		switch {
		case errors.Is(err, errNoProc):
			m = controlMessage{Kind: controlNoProc}
		case errors.Is(err, errChecked):
			m = controlMessage{Kind: controlReady}
		}
		_ = control.send(m) // fails if Run has ended
		os.Exit(ExitFailure)
	}
	os.Exit(0)
}

// IsInit reports whether a process is the init of a sandbox, of any version.
func IsInit(pid int) bool {
	proc, err := procfs.NewProc(pid)
	if err != nil {
		return false
	}
	args, err := proc.CmdLine()
	return err == nil && len(args) > 0 && args[0] == initName
}

// dupCloexec returns a close-on-exec duplicate of fd, -1 on failure.
func dupCloexec(fd int) int {
	n, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, firstFreeFD)
	if err != nil {
		return -1
	}
	return n
}

// setup sets up the sandbox in this process's new namespaces and then drops the
// capabilities there. It returns the descriptors for the resident: the queues of the
// devices, the resolver's sockets and the folder of the node's socket.
func setup() (cfg initConfig, fds []int, err error) {
	if cfg, err = inheritedConfig(); err != nil {
		return cfg, nil, err
	}
	cgroup, err := openCgroup(&cfg) // while its path is still visible
	if err != nil {
		return cfg, nil, err
	}
	if cfg.Spec.Bare {
		files, err := attachDevices(&cfg.Spec, "", false)
		if err != nil {
			return cfg, nil, explainDevices(err)
		}
		fds, err = takeDescriptors(append(files, cgroup...))
		return cfg, fds, err
	}
	files, err := makeSandbox(&cfg)
	if err != nil {
		return cfg, nil, err
	}
	users, err := cfg.openUsers()
	if err != nil {
		return cfg, nil, err
	}
	if fds, err = takeDescriptors(slices.Concat(files, users, cgroup)); err != nil {
		return cfg, nil, err
	}
	if err = dropCapabilities(cfg.realIDs()); err == nil && cfg.Check {
		err = errChecked
	}
	return cfg, fds, err
}

// makeSandbox sets up mounts, host name and network.
func makeSandbox(cfg *initConfig) ([]*os.File, error) {
	folder, err := nodeFolder(cfg)
	if err != nil {
		return nil, err
	}
	if c := cfg.container(); c != nil {
		err = setupRoot(c, cfg)
	} else {
		err = setupMounts(cfg)
	}
	if err != nil {
		return nil, err
	}
	if err := unix.Sethostname([]byte(model.Hostname(&cfg.Spec))); err != nil {
		return nil, fmt.Errorf("set hostname: %w", err)
	}
	files, err := setupNetwork(&cfg.Spec)
	if err != nil {
		return nil, err
	}
	if cfg.container() != nil {
		if err := container.HideTUN(); err != nil {
			return nil, err
		}
	}
	if err := setSysctls(cfg.Task); err != nil {
		return nil, err
	}
	if cfg.Spec.Resolver {
		sockets, err := openResolver()
		if err != nil {
			return nil, err
		}
		files = append(files, sockets...)
	}
	return append(files, folder...), nil
}

// inheritedConfig reads the configuration and leaves initConfigFD open.
func inheritedConfig() (cfg initConfig, err error) {
	f := os.NewFile(uintptr(dupCloexec(initConfigFD)), "init configuration")
	defer func() { _ = f.Close() }()
	return cfg, readMemFile(f, &cfg.startConfig)
}

// takeDescriptors closes the files and returns duplicates of their descriptors, which
// are not in the runtime's poller: the poller would wake this process for packets that
// the node reads.
func takeDescriptors(files []*os.File) ([]int, error) {
	defer closeFiles(files)
	fds := make([]int, 0, len(files))
	for _, f := range files {
		// Not f.Fd(): that would make the device blocking for the node too.
		raw, err := f.SyscallConn()
		if err != nil {
			return nil, fmt.Errorf("%s: %w", f.Name(), err)
		}
		var fd int
		cerr := raw.Control(func(old uintptr) {
			fd, err = unix.FcntlInt(old, unix.F_DUPFD_CLOEXEC, firstFreeFD)
		})
		if err := errors.Join(cerr, err); err != nil {
			return nil, fmt.Errorf("duplicate %s: %w", f.Name(), err)
		}
		fds = append(fds, fd)
	}
	return fds, nil
}
