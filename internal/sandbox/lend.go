package sandbox

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container/launch"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// borrowMounts returns a detached copy of each of the task's mounts that another container lends. If the lender has
// ended, its files are gone, and the mount becomes a new tmpfs. The caller closes the descriptors, also after an error.
func borrowMounts(t *Task) (fds []int, err error) {
	if t.Container == nil {
		return nil, nil
	}
	t.Container = new(*t.Container)
	t.Container.Root.Mounts = slices.Clone(t.Container.Root.Mounts)
	for i, m := range t.Container.Root.Mounts {
		if m.Lender.PID == 0 {
			continue
		}
		switch fd, err := cloneMount(m.Lender.PID, m.Lender.Path); {
		case errors.Is(err, fs.ErrNotExist), errors.Is(err, unix.ESRCH):
			t.Container.Root.Mounts[i].Lender.PID = 0
		case err != nil:
			return fds, fmt.Errorf("share the tmpfs at %s with a running container: %w", m.Target, err)
		default:
			fds = append(fds, fd)
		}
	}
	return fds, nil
}

// cloneMount returns a detached copy of the mount at a path of the sandbox whose shim is pid. Only a process in the
// sandbox's namespaces can make it, and a Go program has too many threads to enter them.
func cloneMount(pid int, path string) (fd int, err error) {
	const socketFD, userFD, mountsFD, programFD, cloneFD = 3, 4, 5, 6, 9
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, os.NewSyscallError("socketpair", err)
	}
	defer sys.CloseFDs(pair[:1])
	rights := unix.UnixRights(cloneFD)
	const controlOffset, controlLenOffset = 32, 40 // in struct msghdr
	header := make([]byte, unix.SizeofMsghdr)
	binary.NativeEndian.PutUint64(header[controlLenOffset:], uint64(len(rights)))
	l := launch.New("/")
	l.Call("join the user namespace", unix.SYS_SETNS, userFD, unix.CLONE_NEWUSER)
	l.Call("join the mount namespace", unix.SYS_SETNS, mountsFD, unix.CLONE_NEWNS)
	l.Call("copy the mount", unix.SYS_OPEN_TREE, unix.AT_FDCWD, append([]byte(path), 0), unix.OPEN_TREE_CLONE)
	l.Call("keep the mount", unix.SYS_DUP3, launch.Result, cloneFD, 0)
	l.Call("send the mount", unix.SYS_SENDMSG, socketFD, launch.Pointer{Buffer: header, Offset: controlOffset, Data: rights}, 0)
	l.Call("exit", unix.SYS_EXIT_GROUP, 0)

	user, userErr := os.Open(fmt.Sprintf("/proc/%d/ns/user", pid))
	mounts, mountsErr := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", pid))
	program, err := l.File()
	cmd := exec.Command(fmt.Sprint("/proc/self/fd/", programFD))
	cmd.ExtraFiles = []*os.File{os.NewFile(uintptr(pair[1]), "socket"), user, mounts, program}
	defer sys.CloseFiles(cmd.ExtraFiles)
	if err := errors.Join(userErr, mountsErr, err); err != nil {
		return -1, err
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		return -1, fmt.Errorf("%s (%v)", out, err) //nolint:errorlint // ErrNotExist stands for the lender
	}
	if _, _, _, _, err := unix.Recvmsg(pair[0], nil, rights, unix.MSG_CMSG_CLOEXEC|unix.MSG_DONTWAIT); err != nil {
		return -1, os.NewSyscallError("recvmsg", err)
	}
	messages, _ := unix.ParseSocketControlMessage(rights) // the kernel has written it
	fds, err := unix.ParseUnixRights(&messages[0])
	if err != nil {
		return -1, err
	}
	return fds[0], nil
}
