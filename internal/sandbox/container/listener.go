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

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/image/owners"
	"github.com/ovnd/ovnd/internal/sandbox/container/launch"
	"github.com/ovnd/ovnd/internal/sandbox/internal/users"
)

// In a container with one user ID, the shim answers system calls about owners and IDs: see package users.

var errNoListener = errors.New("this machine allows no further seccomp listener, as happens in WSL with mirrored networking and in some containers. " +
	"Build steps and ovnd.users=all need one, or subordinate IDs: see \"ovnd doctor\"")

func (id *Identity) mode() users.Mode {
	return users.Mode{Listener: true, Groups: len(id.Groups) > 0, IDs: !id.FixedIDs, Owners: id.Inodes != nil, SharedProc: id.NoProc && id.command != nil}
}

// CanEmulate reports whether this machine lets a container with one user ID have more emulated users.
func CanEmulate() bool { return users.ListenerFlags() != 0 }

// shown returns the identity that the kernel shows. With emulated owners that is root, whatever IDs the shim reports.
func (id *Identity) shown() Identity {
	if id.Inodes != nil {
		return Identity{}
	}
	return *id
}

// listen makes a launcher install the filter of package users, and send its listener to the shim. It reports
// false if the machine allows no listener.
func (id *Identity) listen(l *launch.Launcher) bool {
	flags := users.ListenerFlags()
	if flags == 0 {
		return false
	}
	listener := len(id.descriptors(make([]uintptr, 3), 0)) // the first free one
	l.Call("install a seccomp filter for owners", unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, Filter(id.mode().Filter()).program())
	const controlAt, size = 32, 56 // struct msghdr, with neither address nor data
	head, rights := make([]byte, size), unix.UnixRights(listener)
	binary.NativeEndian.PutUint64(head[controlAt+8:], uint64(len(rights)))
	l.Call("report the seccomp listener", unix.SYS_SENDMSG, reportFD, launch.Pointer{Buffer: head, Offset: controlAt, Data: rights}, 0)
	l.Call("close the seccomp listener", unix.SYS_CLOSE, listener)
	return true
}

// takeListener serves the listener that a launcher has sent.
func (id *Identity) takeListener(rights []byte) error {
	messages, err := unix.ParseSocketControlMessage(rights)
	if err != nil {
		return err
	}
	cfg := users.Config{
		Mode: id.mode(), User: owners.Owner{UID: uint32(id.UID), GID: uint32(id.GID)}, Groups: id.allGroups(),
		Inodes: id.Inodes, Warnings: id.Warnings, HasVolumes: id.HasVolumes, NoNewPrivileges: id.confinement.Attributes.NoNewPrivileges,
		Filters: len(id.confinement.Filters), RawSockets: !id.isNested() && slices.Contains(id.confinement.Capabilities, "NET_RAW"),
		Command: func() int { return id.command.PID },
	}
	if !id.KeepsCapabilities {
		cfg.NewNamespace = newUserNamespace
	}
	for _, m := range messages {
		fds, err := unix.ParseUnixRights(&m)
		if err != nil {
			return err
		}
		for _, fd := range fds {
			go users.Serve(fd, cfg)
		}
	}
	return nil
}

// newUserNamespace is [users.Config.NewNamespace]. A launcher creates it, because only a process of parent can.
func newUserNamespace(parent int, inside, outside owners.Owner) (int, error) {
	const parentFD, programFD = 3, 4
	l := launch.New("/")
	l.Call("enter the process's user namespace", unix.SYS_SETNS, parentFD, unix.CLONE_NEWUSER)
	Identity{UID: int(inside.UID), GID: int(inside.GID)}.enter(l, int(outside.UID), int(outside.GID))
	l.Call("report to the init", unix.SYS_WRITE, reportFD, make([]byte, 1), 1)
	l.Call("wait for the init", unix.SYS_READ, reportFD, make([]byte, 1), 1)
	l.Call("end", unix.SYS_EXIT, 0)
	program, err := l.File()
	if err != nil {
		return -1, err
	}
	defer program.Close()
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, os.NewSyscallError("socketpair", err)
	}
	report, far := os.NewFile(uintptr(fds[0]), "launcher"), uintptr(fds[1])
	defer report.Close() // ends the launcher, which the shim reaps
	pid, err := syscall.ForkExec(fmt.Sprintf("/proc/self/fd/%d", programFD), []string{"ovnd-init"},
		&syscall.ProcAttr{Files: []uintptr{far, far, far, uintptr(parent), program.Fd()}})
	if err := errors.Join(err, unix.Close(fds[1])); err != nil {
		return -1, err
	}
	text := make([]byte, 256)
	if n, err := report.Read(text); n != 1 {
		return -1, cmp.Or(err, errors.New(strings.TrimSpace(string(text[:n]))))
	}
	return unix.Open(fmt.Sprintf("/proc/%d/ns/user", pid), unix.O_RDONLY|unix.O_CLOEXEC, 0)
}
