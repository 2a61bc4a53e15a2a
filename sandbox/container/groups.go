package container

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/sandbox/container/launch"
)

// In a container with one user ID the kernel refuses setgroups(2). So that programs still
// see the groups of their user, a seccomp filter passes getgroups(2) to the shim, which
// answers it: see seccomp_unotify(2). The groups give no rights there, nor do they need to,
// because all files belong to the user.

// reportGroups makes a launcher install the filter, and send its listener to the shim.
func (c *Confinement) reportGroups(l *launch.Launcher, id *Identity) {
	if len(id.Groups) == 0 {
		return
	}
	listener := len(id.descriptors(make([]uintptr, 3), 0)) // the first free one
	l.Call("install a seccomp filter for groups", unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_NEW_LISTENER, c.Groups.program())
	const controlAt, size = 32, 56 // struct msghdr, with neither address nor data
	head, rights := make([]byte, size), unix.UnixRights(listener)
	binary.NativeEndian.PutUint64(head[controlAt+8:], uint64(len(rights)))
	l.Call("report the listener for groups", unix.SYS_SENDMSG, reportFD, launch.Pointer{Buffer: head, Offset: controlAt, Data: rights}, 0)
	l.Call("close the listener for groups", unix.SYS_CLOSE, listener)
}

// takeListener takes over the listener that reportGroups sends.
func (id *Identity) takeListener(rights []byte) error {
	messages, err := unix.ParseSocketControlMessage(rights)
	if err != nil {
		return err
	}
	for _, m := range messages {
		fds, err := unix.ParseUnixRights(&m)
		if err != nil {
			return err
		}
		for _, fd := range fds {
			go id.answerGroups(fd)
		}
	}
	return nil
}

// answerGroups answers the processes of a listener until the last one has ended, and closes
// the listener.
func (id *Identity) answerGroups(listener int) {
	defer unix.Close(listener) //nolint:errcheck // nothing was written
	groups := id.allGroups()
	for {
		poll := []unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}}
		_, err := unix.Poll(poll, -1)
		failed := err != nil && !errors.Is(err, unix.EINTR)
		if failed || poll[0].Revents&^unix.POLLIN != 0 {
			return
		}
		q, err := receiveQuestion(listener)
		if err != nil {
			continue // the process was killed meanwhile
		}
		a := answer{ID: q.ID, Flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
		if id.isOf(q.PID) {
			a = q.answer(groups)
		}
		_ = a.send(listener) // the same
	}
}

// isOf reports whether a process has still the identity. By a replacement for gosu it gets
// another.
func (id *Identity) isOf(pid uint32) bool {
	for name, want := range map[string]int{"uid_map": id.UID, "gid_map": id.GID} {
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, name))
		inside := -1
		if _, scanErr := fmt.Sscan(string(b), &inside); err != nil || scanErr != nil || inside != want {
			return false
		}
	}
	return true
}

// answer does what getgroups(2) does, for a process that has the groups.
func (q *question) answer(list []byte) answer {
	a := answer{ID: q.ID, Value: int64(len(list) / groupSize)}
	switch size := int64(int32(q.Args[0])); {
	case size == 0:
		return a
	case size < a.Value:
		return answer{ID: q.ID, Error: -int32(unix.EINVAL)}
	}
	local := []unix.Iovec{{Base: &list[0]}}
	local[0].SetLen(len(list))
	remote := []unix.RemoteIovec{{Base: uintptr(q.Args[1]), Len: len(list)}}
	if n, err := unix.ProcessVMWritev(int(q.PID), local, remote, 0); err != nil || n != len(list) {
		return answer{ID: q.ID, Error: -int32(unix.EFAULT)}
	}
	return a
}
