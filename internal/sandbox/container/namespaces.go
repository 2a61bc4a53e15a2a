package container

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/disk/inode"
	"github.com/ovnd/ovnd/internal/sandbox/container/launch"
)

// A container's command is the first process of a PID namespace, which ends with it. A
// launcher cannot enter such a namespace itself, only its next process can. So it starts
// one, which becomes the command, and ends:
//
//	shim ──► launcher   makes or joins the namespaces, reports the ID of the next process
//	└──────► command    mounts its /proc, reports that, gives up rights, executes the program
//
// The mount and PID namespaces belong to the user namespace of the container's root, as the network does. With one user
// ID, any other user gets a user namespace inside that one, and so has no capability in these.
//
// With Root.NoProc there is no PID namespace, and the shim ends the command's other processes. The kernel would allow
// that namespace, but the IDs in /proc would not be those of getpid(2), so ps and pkill would find the wrong processes.

// Descriptors of a launcher beside standard input and output.
const (
	// reportFD leads to the shim: errors, the command's ID, and the permission to go on.
	// Afterwards it is the command's standard error, which is errorFD until then.
	reportFD = 2
	errorFD  = 3
	// joinFD is the first of the namespaces to join.
	joinFD = 4
)

// reportTimeout limits the wait for a launcher. It runs with the limits of the container.
const reportTimeout = 10 * time.Second

// A namespace is a Linux namespace for a launcher to join.
type namespace struct {
	name string
	flag int
	fd   uintptr
}

// A Command is the first process of a container.
type Command struct {
	PID      int // in the namespace of the shim
	UID, GID int // with which it was started
	// Its namespaces are open, because the command may enter others: see MaybeStandIn.
	user, mounts, processes *os.File
	rootUser                *os.File // owns mounts and processes
	cgroups                 *os.File // nil: the shim's
}

func (c *Command) openNamespaces() (err error) {
	open := func(name string) *os.File {
		f, openErr := os.Open(fmt.Sprintf("/proc/%d/ns/%s", c.PID, name))
		err = cmp.Or(err, openErr)
		return f
	}
	c.user = open("user")
	c.mounts = open("mnt")
	c.processes = open("pid")
	if path := fmt.Sprintf("/proc/%d/ns/cgroup", c.PID); exists(path) && !inode.SameFile(path, "/proc/self/ns/cgroup") {
		c.cgroups = open("cgroup")
	}
	if err == nil {
		c.rootUser, err = ownerOf(c.mounts)
	}
	if err != nil {
		c.Close()
	}
	return err
}

// Close closes the command's namespaces. No more commands can be started beside it.
func (c *Command) Close() {
	for _, f := range []*os.File{c.user, c.mounts, c.processes, c.rootUser, c.cgroups} {
		f.Close() // also if it is nil
	}
}

// findNamespaces chooses the namespaces that the launcher joins. Call done when it has started.
func (id *Identity) findNamespaces() (done func(), err error) {
	user := func(fd uintptr) namespace { return namespace{"user", unix.CLONE_NEWUSER, fd} }
	var owner *os.File
	switch first := id.Beside; {
	case first != nil:
		id.joined = []namespace{user(first.rootUser.Fd()), {"mount", unix.CLONE_NEWNS, first.mounts.Fd()}}
		if !id.NoProc {
			id.joined = append(id.joined, namespace{"PID", unix.CLONE_NEWPID, first.processes.Fd()})
		}
		if first.cgroups != nil {
			id.joined = append(id.joined, namespace{"cgroup", unix.CLONE_NEWCGROUP, first.cgroups.Fd()})
		}
		if id.isNested() && id.isUserOf(first) {
			id.joined = append(id.joined, user(first.user.Fd())) // so that they may trace each other
		}
	case id.Namespace != 0:
		id.joined = []namespace{user(uintptr(id.Namespace))}
	default:
		if owner, err = networkOwner(); owner != nil {
			id.joined = []namespace{user(owner.Fd())}
		}
	}
	return func() { owner.Close() }, err // also if it is nil
}

// isNested reports whether the command needs a user namespace inside that of the container's root.
func (id *Identity) isNested() bool {
	shown := id.shown()
	return id.Namespace == 0 && (shown.UID != 0 || shown.GID != 0)
}

func (id *Identity) isUserOf(c *Command) bool { return c != nil && id.UID == c.UID && id.GID == c.GID }

// enterNamespaces makes a launcher continue as the process that becomes the command, as root of the container.
func (id *Identity) enterNamespaces(l *launch.Launcher) {
	if len(id.joined) == 0 {
		Identity{}.enter(l, os.Geteuid(), os.Getegid())
	}
	for i, ns := range id.joined {
		l.Call("enter the container's "+ns.name+" namespace", unix.SYS_SETNS, joinFD+i, ns.flag)
		l.Call("close a descriptor", unix.SYS_CLOSE, joinFD+i)
	}
	if id.Beside == nil {
		flags := unix.CLONE_NEWNS | unix.CLONE_NEWPID
		if id.NoProc {
			flags = unix.CLONE_NEWNS
		}
		l.Call("make the container's namespaces", unix.SYS_UNSHARE, flags)
	}
	l.Fork("start a process", unix.CLONE_PARENT|int(unix.SIGCHLD), reportFD)
}

// awaitShim makes a launcher enter its last namespace, report that, and wait until the shim lets it go on.
func (id *Identity) awaitShim(l *launch.Launcher, terminal bool) {
	if id.isNested() && !id.isUserOf(id.Beside) {
		id.enter(l, 0, 0)
	}
	l.Call("report to the init", unix.SYS_WRITE, reportFD, make([]byte, 1), 1)
	l.Call("wait for the init", unix.SYS_READ, reportFD, make([]byte, 1), 1)
	l.Call("open standard error", unix.SYS_DUP3, errorFD, reportFD, 0)
	l.Call("close a descriptor", unix.SYS_CLOSE, errorFD)
	l.Call("start a session", unix.SYS_SETSID)
	if terminal {
		l.Call("take the terminal", unix.SYS_IOCTL, 0, unix.TIOCSCTTY, 0)
	}
}

// descriptors returns the files of a launcher for a command with the standard files std.
func (id *Identity) descriptors(std []uintptr, report int) []uintptr {
	files := append(make([]uintptr, 0, joinFD+len(id.joined)), std[0], std[1], uintptr(report), std[2])
	for _, ns := range id.joined {
		files = append(files, ns.fd)
	}
	return files
}

// launch runs a launcher and returns the process that it has become, after a call of begin
// with its ID.
func (id *Identity) launch(program *os.File, argv []string, attr *syscall.ProcAttr, begin func(pid int) error) (pid int, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, os.NewSyscallError("socketpair", err)
	}
	defer unix.Close(fds[0]) //nolint:errcheck // nothing is lost
	timeout := unix.NsecToTimeval(int64(reportTimeout))
	if err := unix.SetsockoptTimeval(fds[0], unix.SOL_SOCKET, unix.SO_RCVTIMEO, &timeout); err != nil {
		return 0, errors.Join(os.NewSyscallError("setsockopt", err), unix.Close(fds[1]))
	}
	attr.Files = id.descriptors(attr.Files, fds[1])
	// Before the program is executed, ForkExec may replace the descriptors up to this one.
	replaced := int(slices.Max(attr.Files)) + len(attr.Files) + 2
	path, err := unix.FcntlInt(program.Fd(), unix.F_DUPFD_CLOEXEC, replaced)
	if err != nil {
		return 0, errors.Join(os.NewSyscallError("fcntl", err), unix.Close(fds[1]))
	}
	launcher, err := syscall.ForkExec(fmt.Sprintf("/proc/self/fd/%d", path), argv, attr)
	_ = errors.Join(unix.Close(path), unix.Close(fds[1])) // they were only inherited
	if err != nil {
		return 0, err
	}
	if pid, err = id.readReport(fds[0]); err != nil {
		_ = unix.Kill(launcher, unix.SIGKILL) // it may have ended
		return 0, err
	}
	err = begin(pid)
	if err == nil {
		_, err = unix.Write(fds[0], []byte{1})
	}
	if err != nil {
		_ = unix.Kill(pid, unix.SIGKILL) // the same
		return 0, fmt.Errorf("start the container's command: %w", err)
	}
	return pid, nil
}

// readReport reads a launcher's report: the seccomp listener, if there is one, the ID of its next process, and a zero byte of
// that process; or an error.
func (id *Identity) readReport(fd int) (pid int, err error) {
	report, rights := make([]byte, 256), make([]byte, unix.CmsgSpace(4))
	for ready := false; !ready || pid == 0; {
		n, nr, _, _, err := unix.Recvmsg(fd, report, rights, unix.MSG_CMSG_CLOEXEC)
		switch {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return 0, fmt.Errorf("the container's launcher does not answer: %w", err)
		case nr > 0:
			if err := id.takeListener(rights[:nr]); err != nil {
				return 0, err
			}
		case n == 0:
			return 0, errors.New("the container's launcher was killed: the limits of the container may be too low")
		case n == 1:
			ready = true
		case slices.Contains(report[:n], 0):
			pid = int(binary.NativeEndian.Uint64(report))
		default:
			return 0, fmt.Errorf("%s (see \"ovnd doctor\")", strings.TrimSpace(string(report[:n])))
		}
	}
	return pid, nil
}
