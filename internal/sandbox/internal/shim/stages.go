package shim

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
)

// serveFiles runs the process of sandbox.OpenFiles and returns the exit code.
func serveFiles() int {
	unix.Umask(containerUmask)
	var root container.Root
	err := protocol.ReadMemFile(os.NewFile(protocol.ControlFD, "configuration"), &root)
	if err == nil {
		err = root.MountFiles()
	}
	if err != nil {
		fmt.Println(err)
		return protocol.ExitFailure
	}
	fmt.Println(protocol.FilesReady)
	_, _ = io.Copy(io.Discard, os.Stdin) // until the node closes it
	return 0
}

// startJoined starts the shim in the namespaces that this process has joined, and in
// new namespaces of the other kinds. It returns the exit code.
func startJoined() int {
	for fd := range 3 {
		_ = unix.Close(protocol.JoinFD + fd)
	}
	cfg, err := inheritedConfig()
	if err == nil {
		flags := unix.CLONE_NEWNS | unix.CLONE_NEWUTS
		if cfg.PIDNS {
			flags |= unix.CLONE_NEWPID
		}
		if cfg.OwnIPC() {
			flags |= unix.CLONE_NEWIPC
		}
		proc := &exec.Cmd{
			Path: "/proc/self/exe", Args: []string{protocol.ShimName, protocol.StageSetup, cfg.Spec.Name}, Env: os.Environ(),
			Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr,
			SysProcAttr: &syscall.SysProcAttr{Setsid: true, Cloneflags: uintptr(flags), AmbientCaps: cfg.SetupCapabilities()},
		}
		if cfg.Spec.HostNetwork {
			cfg.newUserNamespace(proc.SysProcAttr)
		}
		for fd := protocol.ControlFD; fd < protocol.JoinFD; fd++ {
			proc.ExtraFiles = append(proc.ExtraFiles, os.NewFile(uintptr(fd), "init"))
		}
		err = proc.Start()
	}
	if err == nil {
		return 0 // the shim continues by itself
	}
	control, cerr := protocol.InheritedConn(protocol.DupCloexec(protocol.ControlFD), "control socket")
	if cerr == nil {
		cerr = control.Send(protocol.ControlMessage{Kind: protocol.ControlFailed, Code: protocol.ExitFailure, Text: err.Error()})
	}
	if cerr != nil {
		fmt.Fprintln(os.Stderr, errors.Join(err, cerr))
	}
	return protocol.ExitFailure
}

// newUserNamespace gives a container on the network of a test's command the user namespace that it would have on
// the machine's. The IDs of the command's namespace are those of the machine.
func (cfg *config) newUserNamespace(attr *syscall.SysProcAttr) {
	attr.Cloneflags |= unix.CLONE_NEWUSER
	if !cfg.RealIDs() {
		cfg.MapOneID(attr)
		return
	}
	convert := func(ranges []container.IDRange) (maps []syscall.SysProcIDMap) {
		for _, r := range ranges {
			maps = append(maps, syscall.SysProcIDMap{ContainerID: r.Inside, HostID: r.Outside, Size: r.Count})
		}
		return maps
	}
	ids := cfg.Container().IDs
	attr.UidMappings, attr.GidMappings, attr.GidMappingsEnableSetgroups = convert(ids.UIDs), convert(ids.GIDs), true
}

// wait runs the program of Waiter and returns the exit code.
func wait(name string) int {
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, unix.SIGTERM, unix.SIGINT, unix.SIGHUP)
	fmt.Printf("%s: the application runs beside this node and has its own log\n", name)
	<-stop
	return 0
}
