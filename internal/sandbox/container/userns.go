package container

import (
	"fmt"
	"os"
	"os/exec"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container/launch"
)

// vfork spares the parent a copy of its page tables, and a page fault for each page that it writes afterwards. Go leaves it out
// for a new user namespace, whose ID maps it would write while the child waits. So a command with it must have none.
const vfork = unix.CLONE_VFORK | unix.CLONE_VM

// Start starts cmd in a user namespace with these IDs: as its root if that is the first of them. If ids is nil, it maps the one
// user and group of cmd.SysProcAttr, faster than cmd.Start. cmd.SysProcAttr.Cloneflags must have CLONE_NEWUSER.
func (ids *IDs) Start(cmd *exec.Cmd) error {
	attr := cmd.SysProcAttr
	if ids == nil {
		return startThenMap(cmd, false, mapOneID(attr.UidMappings[0], attr.GidMappings[0]))
	}
	asRoot := ids.UIDs[0].Inside == 0
	if asRoot {
		attr.AmbientCaps = []uintptr{unix.CAP_SETUID, unix.CAP_SETGID}
	}
	return startThenMap(cmd, asRoot, ids.mapAll)
}

// mapOneID returns a function that gives the user namespace of a process one user and one group.
func mapOneID(uid, gid syscall.SysProcIDMap) func(pid int) error {
	files := Identity{UID: uid.ContainerID, GID: gid.ContainerID}.idFiles(uid.HostID, gid.HostID)
	return func(pid int) error { return writeIDFiles(fmt.Sprintf("/proc/%d", pid), files) }
}

// writeIDFiles writes files to a process's directory in /proc.
func writeIDFiles(dir string, files []idFile) error {
	for _, f := range files {
		if err := os.WriteFile(dir+"/"+f.name, []byte(f.text), 0); err != nil { //nolint:forbidigo // in /proc
			return err
		}
	}
	return nil
}

// startThenMap starts a launcher, which executes cmd's program when writeMaps has returned.
func startThenMap(cmd *exec.Cmd, asRoot bool, writeMaps func(pid int) error) error {
	program, err := os.OpenFile(cmd.Path, unix.O_PATH, 0)
	if err != nil {
		return err
	}
	defer program.Close()
	r, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer r.Close()
	defer w.Close()
	first := 3 + len(cmd.ExtraFiles)
	launcher, err := waitingLauncher(first, first+1, first+2, asRoot)
	if err != nil {
		return err
	}
	defer launcher.Close()
	// The launcher is an extra file too, because the child may reuse any other descriptor before it executes that.
	cmd.ExtraFiles = append(cmd.ExtraFiles, r, program, launcher)
	cmd.Path = fmt.Sprintf("/proc/self/fd/%d", first+2)
	attr := cmd.SysProcAttr
	attr.UidMappings, attr.GidMappings = nil, nil
	attr.Cloneflags |= vfork
	if err := cmd.Start(); err != nil {
		return err
	}
	if err = writeMaps(cmd.Process.Pid); err == nil {
		_, err = w.Write([]byte{1})
	}
	if err != nil {
		_ = cmd.Process.Kill()
		_ = cmd.Wait() // killed
	}
	return err
}

// waitingLauncher returns a launcher that reads a byte from a pipe, and then executes a program. The arguments are the
// launcher's descriptors for the pipe, the program and the launcher.
func waitingLauncher(pipe, program, self int, asRoot bool) (*os.File, error) {
	l := launch.New(fmt.Sprintf("/proc/self/fd/%d", program))
	l.Call("wait for the IDs of the namespace", unix.SYS_READ, pipe, make([]byte, 1), 1)
	l.Call("close a pipe", unix.SYS_CLOSE, pipe)
	l.Call("close a descriptor", unix.SYS_CLOSE, self)
	if asRoot {
		l.Call("become root of the namespace (group)", unix.SYS_SETRESGID, 0, 0, 0)
		l.Call("become root of the namespace", unix.SYS_SETRESUID, 0, 0, 0)
	}
	l.Call("keep a file from others", unix.SYS_FCNTL, program, unix.F_SETFD, unix.FD_CLOEXEC)
	return l.File()
}
