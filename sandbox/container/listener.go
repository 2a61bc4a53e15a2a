package container

import (
	"encoding/binary"
	"errors"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/imagefs/owners"
	"github.com/ovnd/ovnd/sandbox/container/launch"
	"github.com/ovnd/ovnd/sandbox/internal/users"
)

// In a container with one user ID, the shim answers system calls about owners and IDs: see package users.

var errNoListener = errors.New("this machine allows no further seccomp listener, as in WSL with mirrored networking and in some containers. " +
	"Build steps and ovnd.users=all need one, or subordinate IDs: see \"ovnd doctor\"")

func (id *Identity) mode() users.Mode {
	return users.Mode{Listener: true, Groups: len(id.Groups) > 0, IDs: !id.FixedIDs, Owners: id.Inodes != nil}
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
		Inodes: id.Inodes, Warnings: id.Warnings, HasVolumes: id.HasVolumes, NoNewPrivileges: id.noNewPrivileges,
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
