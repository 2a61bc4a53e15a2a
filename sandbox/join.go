package sandbox

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/sandbox/container/launch"
)

// hasOwnNetwork reports whether the sandbox gets its own network namespace.
func hasOwnNetwork(s *Spec) bool { return !s.HostNetwork && s.JoinNetwork == 0 }

// joinFD is the first of three descriptors of an init that joins another sandbox: the
// user and the network namespace of that sandbox, and this program.
const joinFD = firstFreeFD

// join makes proc enter the namespaces of the sandbox whose init is pid before proc
// becomes an init. A network namespace can be entered only together with the user
// namespace that owns it, and a Go program has too many threads for that. Call done
// when proc has started.
func join(cfg *startConfig, proc *exec.Cmd) (done func(), err error) {
	var files []*os.File
	done = func() { closeFiles(files) }
	for _, path := range []string{
		fmt.Sprintf("/proc/%d/ns/user", cfg.Spec.JoinNetwork), fmt.Sprintf("/proc/%d/ns/net", cfg.Spec.JoinNetwork), "/proc/self/exe",
	} {
		f, err := os.Open(path)
		if err != nil {
			return done, fmt.Errorf("join the network of another container: %w", err)
		}
		files = append(files, f)
	}
	for len(proc.ExtraFiles) < joinFD-initControlFD {
		proc.ExtraFiles = append(proc.ExtraFiles, files[0]) // a task's init has them already
	}
	proc.ExtraFiles = append(proc.ExtraFiles, files...)

	l := launch.New(fmt.Sprintf("/proc/self/fd/%d", joinFD+2))
	l.Call("join the user namespace", unix.SYS_SETNS, joinFD, unix.CLONE_NEWUSER)
	l.Call("join the network namespace", unix.SYS_SETNS, joinFD+1, unix.CLONE_NEWNET)
	var set uint64
	for _, c := range cfg.setupCapabilities() {
		set |= 1 << c
	}
	header := binary.NativeEndian.AppendUint64(nil, unix.LINUX_CAPABILITY_VERSION_3)
	var data []byte
	for _, half := range []uint32{uint32(set), uint32(set >> 32)} {
		for range 3 { // effective, permitted, inheritable
			data = binary.NativeEndian.AppendUint32(data, half)
		}
	}
	l.Call("keep capabilities", unix.SYS_CAPSET, header, data)
	for _, c := range cfg.setupCapabilities() {
		l.Call("pass capabilities on", unix.SYS_PRCTL, unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_RAISE, int(c), 0, 0)
	}
	program, err := l.File()
	if err != nil {
		return done, err
	}
	files = append(files, program)
	// Use this process's PID: in the child the descriptor may refer to another file by
	// then.
	proc.Path = fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), program.Fd())
	proc.Args[1] = stageJoin
	return done, nil
}

// startJoined starts the init in the namespaces that this process has joined, and in
// new namespaces of the other kinds. It returns the exit code.
func startJoined() int {
	for fd := range 3 {
		_ = unix.Close(joinFD + fd)
	}
	cfg, err := inheritedConfig()
	if err == nil {
		flags := unix.CLONE_NEWNS | unix.CLONE_NEWUTS
		if cfg.PIDNS {
			flags |= unix.CLONE_NEWPID
		}
		if cfg.ownIPC() {
			flags |= unix.CLONE_NEWIPC
		}
		proc := &exec.Cmd{
			Path: "/proc/self/exe", Args: []string{initName, stageSetup, cfg.Spec.Name}, Env: os.Environ(),
			Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr,
			SysProcAttr: &syscall.SysProcAttr{Setsid: true, Cloneflags: uintptr(flags), AmbientCaps: cfg.setupCapabilities()},
		}
		for fd := initControlFD; fd < joinFD; fd++ {
			proc.ExtraFiles = append(proc.ExtraFiles, os.NewFile(uintptr(fd), "init"))
		}
		err = proc.Start()
	}
	if err == nil {
		return 0 // the init continues by itself
	}
	control, cerr := inheritedConn(dupCloexec(initControlFD), "control socket")
	if cerr == nil {
		cerr = control.send(controlMessage{Kind: controlFailed, Code: ExitFailure, Text: err.Error()})
	}
	if cerr != nil {
		fmt.Fprintln(os.Stderr, errors.Join(err, cerr))
	}
	return ExitFailure
}
