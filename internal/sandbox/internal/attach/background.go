package attach

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// attachedNetFD is the first descriptor of a process in protocol.StageAttached after
// protocol.ControlFD and protocol.ConfigFD. The descriptors of the user namespace and the process
// follow, if there are any.
const attachedNetFD = protocol.ConfigFD + 1

// An attachedConfig configures protocol.StageAttached.
type attachedConfig struct {
	Spec          model.Spec
	Servers       []netip.Addr
	OwnServers    bool
	OwnGateway    bool
	OneContainer  bool
	Device, Path  string
	User, Process bool // whether their descriptors follow
}

// An attachedMessage is the single report of protocol.StageAttached.
type attachedMessage struct {
	Error    string     `json:"error,omitempty"`
	Resolver netip.Addr `json:"resolver,omitzero"`
}

// RunInBackground connects a namespace like Attach, in a separate process that
// outlives this one. It returns when the node forwards packets.
func RunInBackground(ctx context.Context, spec model.Spec, into *Namespace) error {
	control, theirs, err := protocol.ControlPair()
	if err != nil {
		return err
	}
	defer func() { _ = control.Close() }()
	defer func() { _ = theirs.Close() }()
	config, err := protocol.MemFile("ovnd-attached", attachedConfig{
		Spec: spec, Servers: into.Servers, OwnServers: into.OwnServers, OwnGateway: into.OwnGateway, OneContainer: into.OneContainer, Device: into.Device, Path: into.path,
		User: into.user != nil, Process: into.process != nil,
	})
	if err != nil {
		return err
	}
	defer func() { _ = config.Close() }()
	cmd := &exec.Cmd{
		Path: "/proc/self/exe", Args: []string{protocol.ShimName, protocol.StageAttached, spec.Name},
		Env: append(os.Environ(), "GOGC=off"), Dir: "/",
		ExtraFiles:  append([]*os.File{theirs, config}, into.files()...),
		SysProcAttr: &syscall.SysProcAttr{Setsid: true},
	}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start the process that keeps the connection: %w", err)
	}
	go func() { _ = cmd.Wait() }() // reaps the process if the caller continues
	_ = theirs.Close()
	stop := context.AfterFunc(ctx, func() { _ = cmd.Process.Kill() }) // it may have ended
	defer stop()
	var m attachedMessage
	b, fds, err := control.Receive()
	sys.CloseFDs(fds)
	if err == nil {
		err = json.Unmarshal(b, &m)
	}
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		return fmt.Errorf("the process that keeps the connection has ended: %w", err)
	case m.Error != "":
		return errors.New(m.Error)
	}
	into.Resolver = m.Resolver
	return nil
}

// RunAttachedStage runs protocol.StageAttached and returns the exit code.
func RunAttachedStage() int {
	var cfg attachedConfig
	control, err := openStage(&cfg)
	if control == nil {
		fmt.Fprintln(os.Stderr, err)
		return protocol.ExitFailure
	}
	if err == nil {
		// Other programs must not read the token from this process's memory.
		err = unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0)
	}
	_ = unix.Close(protocol.ControlFD)
	_ = unix.Close(protocol.ConfigFD)
	if err == nil {
		into := cfg.namespace()
		err = Run(context.Background(), cfg.Spec, Options{
			Into: into, Notice: func(string) {},
			Ready: func() {
				_ = control.Send(attachedMessage{Resolver: into.Resolver}) // the caller may have ended
				_ = control.Close()
			},
		})
	}
	if err != nil {
		_ = control.Send(attachedMessage{Error: err.Error()}) // fails if the caller was told that it is ready, and has gone
		return protocol.ExitFailure
	}
	return 0
}

// openStage returns the control socket of a process in a stage of attach, and reads the
// stage's configuration into cfg. The socket is nil if a user has started the stage.
func openStage(cfg any) (control *protocol.Conn, err error) {
	control, err = protocol.InheritedConn(protocol.DupCloexec(protocol.ControlFD), "control socket")
	if err != nil {
		return nil, fmt.Errorf("ovnd attach: this command is internal and cannot be called directly: %w", err)
	}
	config := os.NewFile(uintptr(protocol.DupCloexec(protocol.ConfigFD)), "configuration")
	defer func() { _ = config.Close() }()
	return control, protocol.ReadMemFile(config, cfg)
}

// namespace returns the namespace that this process inherited.
func (cfg *attachedConfig) namespace() *Namespace {
	next := attachedNetFD
	inherited := func(name string) *os.File {
		unix.CloseOnExec(next)
		next++
		return os.NewFile(uintptr(next-1), name)
	}
	n := &Namespace{Servers: cfg.Servers, OwnServers: cfg.OwnServers, OwnGateway: cfg.OwnGateway, OneContainer: cfg.OneContainer, Device: cfg.Device, path: cfg.Path, net: inherited("network namespace")}
	if cfg.User {
		n.user = inherited("user namespace")
	}
	if cfg.Process {
		n.process = inherited("container")
	}
	return n
}
