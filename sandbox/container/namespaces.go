package container

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/sandbox/container/launch"
)

// A container's command is the first process of a PID namespace, which ends with it. A
// launcher cannot enter such a namespace itself, only its next process can. So it starts
// one, which becomes the command, and ends:
//
//	shim ──► launcher   makes or joins the namespaces, reports the ID of the next process
//	└──────► command    mounts its /proc, gives up rights, executes the program

// Descriptors of a launcher beside standard input and output.
const (
	// reportFD leads to the shim: errors, the command's ID, and the permission to go on.
	// Afterwards it is the command's standard error, which is errorFD until then.
	reportFD = 2
	errorFD  = 3
	// joinFD is the first of the namespaces to join, in the order of joined.
	joinFD = 4
)

// reportTimeout limits the wait for a launcher. It runs with the limits of the container.
const reportTimeout = 10 * time.Second

// joined are the namespaces that commands of Exec share with the container's command.
var joined = [...]struct {
	name string
	flag int
}{{"user", unix.CLONE_NEWUSER}, {"mnt", unix.CLONE_NEWNS}, {"pid", unix.CLONE_NEWPID}}

// A Command is the first process of a container.
type Command struct {
	PID      int // in the namespace of the shim
	UID, GID int // with which it was started
	// namespaces are open, because the command may enter others: see MaybeStandIn.
	namespaces [len(joined)]*os.File // an array, so that Command is comparable as released
}

func (c *Command) openNamespaces() error {
	for i, ns := range joined {
		f, err := os.Open(fmt.Sprintf("/proc/%d/ns/%s", c.PID, ns.name))
		if err != nil {
			c.Close()
			return err
		}
		c.namespaces[i] = f
	}
	return nil
}

// Close closes the command's namespaces. No more commands can be started beside it.
func (c *Command) Close() {
	for _, f := range c.namespaces {
		f.Close() // also if it is nil
	}
	clear(c.namespaces[:])
}

// enterNamespaces makes a launcher continue as the process that becomes the command.
func (id *Identity) enterNamespaces(l *launch.Launcher, terminal bool) {
	const own = unix.CLONE_NEWNS | unix.CLONE_NEWPID
	fds := 0
	switch {
	case id.Beside != nil:
		for _, ns := range joined {
			l.Call("enter the container's namespace "+ns.name, unix.SYS_SETNS, joinFD+fds, ns.flag)
			fds++
		}
	case id.Namespace != 0:
		l.Call("enter the container's user namespace", unix.SYS_SETNS, joinFD, unix.CLONE_NEWUSER)
		l.Call("make the container's namespaces", unix.SYS_UNSHARE, own)
		fds++
	default:
		id.shown().enter(l, os.Geteuid(), os.Getegid())
		l.Call("make the container's namespaces", unix.SYS_UNSHARE, own)
	}
	l.Fork("start a process", unix.CLONE_PARENT|int(unix.SIGCHLD), reportFD)
	l.Call("wait for the init", unix.SYS_READ, reportFD, make([]byte, 1), 1)
	l.Call("open standard error", unix.SYS_DUP3, errorFD, reportFD, 0)
	for fd := range joinFD + fds - errorFD {
		l.Call("close a descriptor", unix.SYS_CLOSE, errorFD+fd)
	}
	l.Call("start a session", unix.SYS_SETSID)
	if terminal {
		l.Call("take the terminal", unix.SYS_IOCTL, 0, unix.TIOCSCTTY, 0)
	}
}

// descriptors returns the files of a launcher for a command with the standard files std.
func (id *Identity) descriptors(std []uintptr, report int) []uintptr {
	files := []uintptr{std[0], std[1], uintptr(report), std[2]}
	if id.Beside == nil && id.Namespace != 0 {
		return append(files, uintptr(id.Namespace))
	}
	if id.Beside != nil {
		for _, f := range id.Beside.namespaces {
			if f != nil {
				files = append(files, f.Fd())
			}
		}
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

// readReport reads what a launcher writes: the seccomp listener, if there is one, and
// the ID of its next process, or an error.
func (id *Identity) readReport(fd int) (pid int, err error) {
	report, rights := make([]byte, 256), make([]byte, unix.CmsgSpace(4))
	for {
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
		case slices.Contains(report[:n], 0):
			return int(binary.NativeEndian.Uint64(report)), nil
		default:
			return 0, fmt.Errorf("%s (see \"ovnd doctor\")", strings.TrimSpace(string(report[:n])))
		}
	}
}
