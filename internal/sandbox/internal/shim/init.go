package shim

import (
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"runtime/debug"
	"slices"

	"golang.org/x/sys/unix"
	"kernel.org/pub/linux/libs/security/libcap/psx"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/internal/attach"
	"github.com/ovnd/ovnd/internal/sandbox/internal/netdev"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// A config is the configuration that a shim has received, with its own state.
type config struct {
	protocol.Config

	// Descriptors that only the shim has: Task.Cgroup, and the user namespace of a
	// container's commands.
	cgroup, users int
	// first is the running command of a container.
	first *container.Command
	// raw has the raw sockets of a test's command, by family.
	raw map[int]int
	// These are not nil in a build step with one user ID: see container.Identity.
	inodes, warnings io.Writer
	// redirection stays open: see netdev.AllowFirewalls. It may be nil.
	redirection *os.File
}

// MaybeInit runs the shim of a sandbox if this process was started as one, and then does
// not return. See sandbox.MaybeInit.
func MaybeInit() {
	if len(os.Args) < 3 || os.Args[0] != protocol.ShimName {
		return
	}
	debug.SetGCPercent(setupGCPercent)
	_ = os.WriteFile("/proc/self/comm", []byte("shim"), 0) // for top, instead of "exe" or the number of a descriptor
	switch os.Args[1] {
	case protocol.StageWait:
		releaseMemorySoon()
		os.Exit(wait(os.Args[2]))
	case protocol.StageDevices:
		os.Exit(attach.RunDevicesStage())
	case protocol.StageAttached:
		releaseMemorySoon()
		os.Exit(attach.RunAttachedStage())
	case protocol.StageJoin:
		os.Exit(startJoined())
	case protocol.StageFiles:
		os.Exit(serveFiles())
	}
	// Capabilities and the command's PR_SET_PDEATHSIG belong to a thread.
	runtime.LockOSThread()
	control, err := protocol.InheritedConn(protocol.DupCloexec(protocol.ControlFD), "control socket")
	if err != nil {
		fmt.Fprintln(os.Stderr, "ovnd run: this command is internal and cannot be called directly:", err)
		os.Exit(protocol.ExitFailure)
	}
	var cfg config
	var fds []int
	switch os.Args[1] {
	case protocol.StageSetup:
		cfg, fds, err = setup()
	default:
		err = fmt.Errorf("unknown stage %q of the init", os.Args[1])
	}
	if err == nil {
		_ = unix.Close(protocol.ControlFD)
		_ = unix.Close(protocol.ConfigFD)
		err = run(control, cfg, fds)
	}
	if err != nil {
		m := protocol.ControlMessage{Kind: protocol.ControlFailed, Code: protocol.ExitCode(err), Text: err.Error(), Errno: protocol.ErrnoOf(err)}
		switch {
		case errors.Is(err, protocol.ErrNoProc):
			m = protocol.ControlMessage{Kind: protocol.ControlNoProc}
		case errors.Is(err, errChecked):
			m = protocol.ControlMessage{Kind: protocol.ControlReady}
		}
		_ = control.Send(m) // fails if Run has ended
		os.Exit(protocol.ExitFailure)
	}
	os.Exit(0)
}

// setup sets up the sandbox in this process's new namespaces and then drops the
// capabilities there. It returns the descriptors for the shim: the queues of the
// devices, the resolver's sockets and the directory of the node's socket.
func setup() (cfg config, fds []int, err error) {
	if cfg, err = inheritedConfig(); err != nil {
		return cfg, nil, err
	}
	cgroup, err := openCgroup(&cfg) // while its path is still visible
	if err != nil {
		return cfg, nil, err
	}
	if cfg.Spec.Bare {
		if cfg.Task != nil && cfg.Task.NoNewPrivileges {
			if err := setNoNewPrivileges(psx.Syscall6); err != nil {
				return cfg, nil, err
			}
		}
		files, err := netdev.AddDevices(&cfg.Spec, "", false)
		if err != nil {
			return cfg, nil, netdev.ExplainDevices(err)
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
	if cfg.Spec.Test {
		cfg.raw = openRawSockets()
	}
	if cfg.Container() != nil && !cfg.PIDNS {
		if err := scopeSignals(); err != nil {
			return cfg, nil, err
		}
	}
	err = dropCapabilities(cfg.RealIDs(), cfg.keptCapabilities())
	if err == nil && cfg.Check {
		err = finishCheck(&cfg)
	}
	return cfg, fds, err
}

// makeSandbox sets up mounts, host name and network.
func makeSandbox(cfg *config) ([]*os.File, error) {
	nodeDir, err := openNodeDir(cfg)
	if err != nil {
		return nil, err
	}
	if err := detachMounts(); err != nil {
		return nil, err
	}
	if c := cfg.Container(); c != nil {
		if err := setupRoot(c, cfg); err != nil {
			return nil, err
		}
	}
	files, err := setupNetwork(cfg)
	if err == nil && cfg.Container() == nil {
		// After the network, whose sysctls need the machine's /proc: kernels from before August 2024 refuse writes
		// through a /proc of a user namespace without user 0. A container's network has that user.
		err = setupMounts(cfg)
	}
	return append(files, nodeDir...), err
}

// setupNetwork sets the host name and the sysctls. It returns the queues of the devices and the resolver's sockets.
func setupNetwork(cfg *config) ([]*os.File, error) {
	if err := setKernelNames(&cfg.Spec); err != nil {
		return nil, err
	}
	files, err := netdev.Setup(&cfg.Spec)
	if err != nil {
		return nil, err
	}
	if cfg.Container() != nil && !cfg.Spec.NetAdmin {
		if err := container.HideTUN(); err != nil {
			return nil, err
		}
	}
	if err := setSysctls(cfg.Task); err != nil {
		return nil, err
	}
	if cfg.Spec.Resolver {
		sockets, err := netdev.OpenResolver()
		if err != nil {
			return nil, err
		}
		files = append(files, sockets...)
	}
	if cfg.Spec.NetAdmin {
		cfg.redirection = netdev.AllowFirewalls(cfg.Spec.ID)
	}
	return files, nil
}

// setKernelNames sets the host name and the NIS domain name of this UTS namespace.
func setKernelNames(s *model.Spec) error {
	if err := unix.Sethostname([]byte(model.Hostname(s))); err != nil {
		return fmt.Errorf("set hostname: %w", err)
	}
	if s.Domain == "" {
		return nil
	}
	if err := unix.Setdomainname([]byte(s.Domain)); err != nil {
		return fmt.Errorf("--domainname %s: %w (it may have 64 bytes)", s.Domain, err)
	}
	return nil
}

// inheritedConfig reads the configuration and leaves protocol.ConfigFD open.
func inheritedConfig() (cfg config, err error) {
	f := os.NewFile(uintptr(protocol.DupCloexec(protocol.ConfigFD)), "init configuration")
	defer func() { _ = f.Close() }()
	return cfg, protocol.ReadMemFile(f, &cfg.Config)
}

// takeDescriptors closes the files and returns duplicates of their descriptors, which
// are not in the runtime's poller: the poller would wake this process for packets that
// the node reads.
func takeDescriptors(files []*os.File) ([]int, error) {
	defer sys.CloseFiles(files)
	fds, err := sys.Descriptors(files)
	if err != nil {
		return nil, err
	}
	for i, old := range fds {
		fds[i], err = unix.FcntlInt(uintptr(old), unix.F_DUPFD_CLOEXEC, protocol.FirstFreeFD)
		if err != nil {
			return nil, fmt.Errorf("duplicate %s: %w", files[i].Name(), err)
		}
	}
	return fds, nil
}
