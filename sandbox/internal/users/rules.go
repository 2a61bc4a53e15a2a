package users

import (
	"sync"

	"golang.org/x/sys/unix"
)

// A class is a group of system calls that each mode treats alike: see Mode.action.
type class uint8

const (
	changesOwner class = iota
	makesSetID
	getsGroups
	changesIDs
	makesDevice
	ofStep
)

// A rule selects system calls, and says how the server answers them.
type rule struct {
	number int32
	class  class
	when   condition
	handle func(c *call, a arguments) result
}

// arguments are those of a system call.
type arguments = [6]uint64

// cwd is AT_FDCWD as an argument.
const cwd = uint64(1<<64 + unix.AT_FDCWD)

const (
	// creates are the flags of open(2) that may create a file.
	creates = unix.O_CREAT | unix.O_TMPFILE&^unix.O_DIRECTORY
	setID   = unix.S_ISUID | unix.S_ISGID
	// deviceBit is in S_IFCHR and S_IFBLK, and not in the modes of other files that mknod(2) makes.
	deviceBit = unix.S_IFCHR
)

// rules returns all rules. The filter takes the first one that matches a call.
var rules = sync.OnceValue(func() []rule {
	return append([]rule{
		{unix.SYS_NEWFSTATAT, ofStep, condition{}, func(c *call, a arguments) result { return c.stat(at(a[0], a[1], a[3]), a[2]) }},
		{unix.SYS_FSTAT, ofStep, condition{}, func(c *call, a arguments) result { return c.stat(descriptor(a[0]), a[1]) }},
		{unix.SYS_STATX, ofStep, condition{}, func(c *call, a arguments) result { return c.statx(at(a[0], a[1], a[2]), a[3], a[4]) }},
		{unix.SYS_OPENAT, ofStep, anyBit(2, creates), func(c *call, a arguments) result { return c.create(at(a[0], a[1], 0), a[2], a[3]) }},
		{unix.SYS_MKDIRAT, ofStep, condition{}, func(c *call, a arguments) result { return c.mkdir(at(a[0], a[1], 0), a[2]) }},
		{unix.SYS_SYMLINKAT, ofStep, condition{}, func(c *call, a arguments) result { return c.symlink(a[0], at(a[1], a[2], 0)) }},
		{unix.SYS_MKNODAT, makesDevice, anyBit(2, deviceBit), nil},
		{unix.SYS_MKNODAT, ofStep, condition{}, func(c *call, a arguments) result { return c.mknod(at(a[0], a[1], 0), a[2]) }},
		{unix.SYS_FCHOWNAT, changesOwner, condition{}, func(c *call, a arguments) result { return c.chown(at(a[0], a[1], a[4]), a[2], a[3]) }},
		{unix.SYS_FCHOWN, changesOwner, condition{}, func(c *call, a arguments) result { return c.chown(descriptor(a[0]), a[1], a[2]) }},
		{unix.SYS_FCHMODAT, makesSetID, anyBit(2, setID), func(c *call, a arguments) result { return c.claim(at(a[0], a[1], 0)) }},
		{unix.SYS_FCHMODAT2, makesSetID, anyBit(2, setID), func(c *call, a arguments) result { return c.claim(at(a[0], a[1], a[3])) }},
		{unix.SYS_FCHMOD, makesSetID, anyBit(1, setID), func(c *call, a arguments) result { return c.claim(descriptor(a[0])) }},

		{unix.SYS_GETUID, ofStep, condition{}, func(c *call, _ arguments) result { return value(c.credentials().user.real) }},
		{unix.SYS_GETEUID, ofStep, condition{}, func(c *call, _ arguments) result { return value(c.credentials().user.effective) }},
		{unix.SYS_GETGID, ofStep, condition{}, func(c *call, _ arguments) result { return value(c.credentials().group.real) }},
		{unix.SYS_GETEGID, ofStep, condition{}, func(c *call, _ arguments) result { return value(c.credentials().group.effective) }},
		{unix.SYS_GETRESUID, ofStep, condition{}, func(c *call, a arguments) result { return c.getIDs(c.credentials().user, a) }},
		{unix.SYS_GETRESGID, ofStep, condition{}, func(c *call, a arguments) result { return c.getIDs(c.credentials().group, a) }},
		{unix.SYS_GETGROUPS, getsGroups, condition{}, (*call).getGroups},
		{unix.SYS_SETGROUPS, changesIDs, condition{}, (*call).setGroups},
		{unix.SYS_SETUID, changesIDs, condition{}, changeUser((*ids).set)},
		{unix.SYS_SETGID, changesIDs, condition{}, changeGroup((*ids).set)},
		{unix.SYS_SETREUID, changesIDs, condition{}, changeUser((*ids).setRealEffective)},
		{unix.SYS_SETREGID, changesIDs, condition{}, changeGroup((*ids).setRealEffective)},
		{unix.SYS_SETRESUID, changesIDs, condition{}, changeUser((*ids).setAll)},
		{unix.SYS_SETRESGID, changesIDs, condition{}, changeGroup((*ids).setAll)},
		{unix.SYS_SETFSUID, changesIDs, condition{}, changeUser((*ids).setFiles)},
		{unix.SYS_SETFSGID, changesIDs, condition{}, changeGroup((*ids).setFiles)},
		{unix.SYS_PRCTL, ofStep, equals(0, unix.PR_SET_KEEPCAPS), (*call).keepCapabilities},
		{unix.SYS_EXECVE, ofStep, condition{}, func(c *call, a arguments) result { return c.execute(at(cwd, a[0], 0)) }},
		{unix.SYS_EXECVEAT, ofStep, condition{}, func(c *call, a arguments) result { return c.execute(at(a[0], a[1], a[4])) }},
		{unix.SYS_GETSOCKOPT, ofStep, equals(2, unix.SO_PEERCRED), (*call).peerCredentials},
		{unix.SYS_SETRLIMIT, ofStep, equals(0, unix.RLIMIT_LOCKS), func(*call, arguments) result { return success }},
		{unix.SYS_PRLIMIT64, ofStep, equals(1, unix.RLIMIT_LOCKS), (*call).keepLimit},
	}, legacyRules()...)
})
