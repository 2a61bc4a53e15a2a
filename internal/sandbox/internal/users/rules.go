package users

import (
	"math"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/internal/seccomp"
)

// A class is a group of system calls that each mode treats alike: see Mode.action.
type class uint8

const (
	changesOwner class = iota
	makesSetID
	getsGroups
	changesIDs
	makesDevice
	ofNamespaces
	ofIDs
	ofOwners
	ofSharedProc
)

// A rule selects system calls, and says how the server answers them.
type rule struct {
	name   string // see numbers
	class  class
	when   []seccomp.Condition
	handle handler
}

type handler = func(c *call, a arguments) result

// arguments has the arguments of a system call.
type arguments = [6]uint64

// cwd is AT_FDCWD as an argument.
const cwd = uint64(1<<64 + unix.AT_FDCWD)

const (
	// creates are the flags of open(2) that may create a file.
	creates  = unix.O_CREAT | unix.O_TMPFILE&^unix.O_DIRECTORY
	creat    = unix.O_CREAT | unix.O_WRONLY | unix.O_TRUNC
	noFollow = unix.AT_SYMLINK_NOFOLLOW
	setID    = unix.S_ISUID | unix.S_ISGID
	// deviceBit is in S_IFCHR and S_IFBLK, and not in the modes of other files that mknod(2) makes.
	deviceBit = unix.S_IFCHR
	// socketcallGetsockopt is SYS_GETSOCKOPT of socketcall(2).
	socketcallGetsockopt = 15
	// goAffinitySize is the size of the buffer in which Go's runtime counts the CPUs. It does not call set_tid_address(2).
	goAffinitySize = 8192
)

// rules returns all rules. The filter takes the first one that matches a call.
var rules = sync.OnceValue(func() []rule {
	return []rule{
		{"newfstatat", ofOwners, nil, func(c *call, a arguments) result { return c.stat(at(a[0], a[1], a[3]), a[2]) }},
		{"fstat", ofOwners, nil, func(c *call, a arguments) result { return c.stat(descriptor(a[0]), a[1]) }},
		{"statx", ofOwners, nil, func(c *call, a arguments) result { return c.statx(at(a[0], a[1], a[2]), a[3], a[4]) }},
		{"openat", ofOwners, anyBit(2, creates), func(c *call, a arguments) result { return c.create(at(a[0], a[1], 0), a[2], a[3]) }},
		{"openat2", ofOwners, nil, (*call).openat2},
		{"faccessat", ofOwners, anyBit(2, 7), func(c *call, a arguments) result { return c.access(at(a[0], a[1], 0), a[2]) }},
		{"faccessat2", ofOwners, anyBit(2, 7), func(c *call, a arguments) result { return c.access(at(a[0], a[1], a[3]), a[2]) }},
		{"mkdirat", ofOwners, nil, func(c *call, a arguments) result { return c.mkdir(at(a[0], a[1], 0), a[2]) }},
		{"symlinkat", ofOwners, nil, func(c *call, a arguments) result { return c.symlink(a[0], at(a[1], a[2], 0)) }},
		{"mknodat", makesDevice, anyBit(2, deviceBit), nil},
		{"mknodat", ofOwners, nil, func(c *call, a arguments) result { return c.mknod(at(a[0], a[1], 0), a[2]) }},
		{"fchownat", changesOwner, nil, func(c *call, a arguments) result { return c.chown(at(a[0], a[1], a[4]), a[2], a[3]) }},
		{"fchown", changesOwner, nil, func(c *call, a arguments) result { return c.chown(descriptor(a[0]), a[1], a[2]) }},
		{"fchmodat", makesSetID, anyBit(2, setID), func(c *call, a arguments) result { return c.claim(at(a[0], a[1], 0)) }},
		{"fchmodat2", makesSetID, anyBit(2, setID), func(c *call, a arguments) result { return c.claim(at(a[0], a[1], a[3])) }},
		{"fchmod", makesSetID, anyBit(1, setID), func(c *call, a arguments) result { return c.claim(descriptor(a[0])) }},

		{"setxattr", ofIDs, nil, func(c *call, a arguments) result { return c.setAttribute(at(cwd, a[0], 0), a) }},
		{"lsetxattr", ofIDs, nil, func(c *call, a arguments) result { return c.setAttribute(at(cwd, a[0], noFollow), a) }},
		{"fsetxattr", ofIDs, nil, func(c *call, a arguments) result { return c.setAttribute(descriptor(a[0]), a) }},
		{"removexattr", ofOwners, nil, func(c *call, a arguments) result { return c.protectOwner(a[1]) }},
		{"lremovexattr", ofOwners, nil, func(c *call, a arguments) result { return c.protectOwner(a[1]) }},
		{"fremovexattr", ofOwners, nil, func(c *call, a arguments) result { return c.protectOwner(a[1]) }},
		{"setxattrat", ofOwners, nil, func(c *call, a arguments) result { return c.protectOwner(a[3]) }},
		{"removexattrat", ofOwners, nil, func(c *call, a arguments) result { return c.protectOwner(a[3]) }},
		{"rt_sigaction", ofOwners, equals(0, uint64(unix.SIGCHLD)), (*call).restartAfterSignal},

		{"getuid", ofOwners, nil, func(c *call, _ arguments) result { return value(c.credentials().user.real) }},
		{"geteuid", ofOwners, nil, func(c *call, _ arguments) result { return value(c.credentials().user.effective) }},
		{"getgid", ofOwners, nil, func(c *call, _ arguments) result { return value(c.credentials().group.real) }},
		{"getegid", ofOwners, nil, func(c *call, _ arguments) result { return value(c.credentials().group.effective) }},
		{"getresuid", ofIDs, nil, func(c *call, a arguments) result { return c.getIDs(c.credentials().user, a) }},
		{"getresgid", ofIDs, nil, func(c *call, a arguments) result { return c.getIDs(c.credentials().group, a) }},
		{"getgroups", getsGroups, nil, (*call).getGroups},
		{"setgroups", changesIDs, nil, (*call).setGroups},
		{"setuid", changesIDs, nil, changeUser((*ids).set)},
		{"setgid", changesIDs, nil, changeGroup((*ids).set)},
		{"setreuid", changesIDs, nil, changeUser((*ids).setRealEffective)},
		{"setregid", changesIDs, nil, changeGroup((*ids).setRealEffective)},
		{"setresuid", changesIDs, nil, changeUser((*ids).setAll)},
		{"setresgid", changesIDs, nil, changeGroup((*ids).setAll)},
		{"setfsuid", changesIDs, nil, changeUser((*ids).setFiles)},
		{"setfsgid", changesIDs, nil, changeGroup((*ids).setFiles)},
		{"prctl", ofIDs, equals(0, unix.PR_SET_KEEPCAPS), (*call).keepCapabilities},
		{"execve", ofOwners, nil, func(c *call, a arguments) result { return c.execute(at(cwd, a[0], 0)) }},
		{"execveat", ofOwners, nil, func(c *call, a arguments) result { return c.execute(at(a[0], a[1], a[4])) }},
		{"set_tid_address", ofNamespaces, nil, (*call).startProgram},
		{"sched_getaffinity", ofNamespaces, equals(1, goAffinitySize), (*call).startProgram},
		{"socket", ofNamespaces, equals(0, unix.AF_PACKET), (*call).openRawSocket},
		{"socket", ofNamespaces, isRaw(unix.AF_INET), (*call).openRawSocket},
		{"socket", ofNamespaces, isRaw(unix.AF_INET6), (*call).openRawSocket},
		{"getsockopt", ofIDs, equals(2, unix.SO_PEERCRED), (*call).peerCredentials},
		{"setrlimit", ofIDs, equals(0, unix.RLIMIT_LOCKS), func(*call, arguments) result { return success }},
		{"prlimit64", ofIDs, equals(1, unix.RLIMIT_LOCKS), (*call).keepLimit},
		{"socketcall", ofIDs, equals(0, socketcallGetsockopt), (*call).multiplexedPeerCredentials},

		{"kill", ofSharedProc, equals(0, 1), (*call).kill},
		{"kill", ofSharedProc, equals(0, math.MaxUint32), (*call).kill},
		{"bind", ofSharedProc, nil, (*call).bindLowPort},

		// arm64 lacks the calls without a directory's descriptor.
		{"stat", ofOwners, nil, func(c *call, a arguments) result { return c.stat(at(cwd, a[0], 0), a[1]) }},
		{"lstat", ofOwners, nil, func(c *call, a arguments) result { return c.stat(at(cwd, a[0], noFollow), a[1]) }},
		{"open", ofOwners, anyBit(1, creates), func(c *call, a arguments) result { return c.create(at(cwd, a[0], 0), a[1], a[2]) }},
		{"access", ofOwners, anyBit(1, 7), func(c *call, a arguments) result { return c.access(at(cwd, a[0], 0), a[1]) }},
		{"creat", ofOwners, nil, func(c *call, a arguments) result { return c.create(at(cwd, a[0], 0), creat, a[1]) }},
		{"mkdir", ofOwners, nil, func(c *call, a arguments) result { return c.mkdir(at(cwd, a[0], 0), a[1]) }},
		{"symlink", ofOwners, nil, func(c *call, a arguments) result { return c.symlink(a[0], at(cwd, a[1], 0)) }},
		{"mknod", makesDevice, anyBit(1, deviceBit), nil},
		{"mknod", ofOwners, nil, func(c *call, a arguments) result { return c.mknod(at(cwd, a[0], 0), a[1]) }},
		{"chown", changesOwner, nil, func(c *call, a arguments) result { return c.chown(at(cwd, a[0], 0), a[1], a[2]) }},
		{"lchown", changesOwner, nil, func(c *call, a arguments) result { return c.chown(at(cwd, a[0], noFollow), a[1], a[2]) }},
		{"chmod", makesSetID, anyBit(1, setID), func(c *call, a arguments) result { return c.claim(at(cwd, a[0], 0)) }},
	}
})
