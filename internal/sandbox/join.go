package sandbox

import (
	"encoding/binary"
	"fmt"
	"os"
	"os/exec"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container/launch"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// join makes proc enter the namespaces of the sandbox whose shim is pid before proc
// becomes a shim. A network namespace can be entered only together with the user
// namespace that owns it, and a Go program has too many threads for that. Call done
// when proc has started.
func join(cfg *protocol.Config, proc *exec.Cmd) (done func(), err error) {
	var files []*os.File
	done = func() { sys.CloseFiles(files) }
	for _, path := range []string{
		fmt.Sprintf("/proc/%d/ns/user", cfg.Spec.JoinNetwork), fmt.Sprintf("/proc/%d/ns/net", cfg.Spec.JoinNetwork), "/proc/self/exe",
	} {
		f, err := os.Open(path)
		if err != nil {
			return done, fmt.Errorf("join the network of another container: %w", err)
		}
		files = append(files, f)
	}
	for len(proc.ExtraFiles) < protocol.JoinFD-protocol.ControlFD {
		proc.ExtraFiles = append(proc.ExtraFiles, files[0]) // a task's shim has them already
	}
	proc.ExtraFiles = append(proc.ExtraFiles, files...)

	l := launch.New(fmt.Sprintf("/proc/self/fd/%d", protocol.JoinFD+2))
	l.Call("join the user namespace", unix.SYS_SETNS, protocol.JoinFD, unix.CLONE_NEWUSER)
	l.Call("join the network namespace", unix.SYS_SETNS, protocol.JoinFD+1, unix.CLONE_NEWNET)
	kept := cfg.SetupCapabilities()
	if cfg.Spec.HostNetwork { // to map the IDs of another user namespace
		kept = append(kept, unix.CAP_SETUID, unix.CAP_SETGID, unix.CAP_SETFCAP)
	}
	var set uint64
	for _, c := range kept {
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
	for _, c := range kept {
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
	proc.Args[1] = protocol.StageJoin
	return done, nil
}
