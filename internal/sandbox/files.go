package sandbox

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// Files is the mounted root file system of a container that does not run.
type Files struct {
	proc *exec.Cmd
	in   io.Closer
}

// OpenFiles mounts a container's root in a process of its own; its files are below
// /proc/PID/root. ids are the IDs of the container's users, nil if it has only one. The
// container must not run until Close is called: mounting an overlay twice damages it.
func OpenFiles(root container.Root, ids *container.IDs) (*Files, error) {
	config, err := protocol.MemFile("ovnd-files", root)
	if err != nil {
		return nil, err
	}
	defer func() { _ = config.Close() }()
	uid, gid := os.Geteuid(), os.Getegid()
	if uid == 0 {
		uid, gid = protocol.TaskUser, protocol.TaskUser
	}
	f := &Files{proc: &exec.Cmd{
		Path: "/proc/self/exe", Args: []string{protocol.ShimName, protocol.StageFiles, "-"}, ExtraFiles: []*os.File{config},
		SysProcAttr: &syscall.SysProcAttr{
			Setsid: true, Cloneflags: unix.CLONE_NEWUSER | unix.CLONE_NEWNS, AmbientCaps: container.MountCapabilities,
			UidMappings: []syscall.SysProcIDMap{{ContainerID: uid, HostID: os.Geteuid(), Size: 1}},
			GidMappings: []syscall.SysProcIDMap{{ContainerID: gid, HostID: os.Getegid(), Size: 1}},
		},
	}}
	if f.in, err = f.proc.StdinPipe(); err != nil {
		return nil, err
	}
	out, err := f.proc.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := ids.Start(f.proc); err != nil {
		return nil, sys.ExplainNamespaces(fmt.Errorf("mount the container's files: %w", err), sys.ProcSys)
	}
	said := make([]byte, protocol.MaxReason)
	n, err := out.Read(said)
	if text := strings.TrimSpace(string(said[:n])); err != nil || text != protocol.FilesReady {
		return nil, errors.Join(fmt.Errorf("mount the container's files: %s", text), err, f.Close())
	}
	return f, nil
}

// PID returns the process that has mounted the files.
func (f *Files) PID() int { return f.proc.Process.Pid }

// Close unmounts the files.
func (f *Files) Close() error {
	_ = f.in.Close() // the process ends with it
	return f.proc.Wait()
}
