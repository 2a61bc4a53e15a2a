package container

import (
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/moby/sys/user"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container/launch"
)

// An Identity is the user and groups of a command in its container.
type Identity struct {
	UID, GID int
	Groups   []int // further ones
	Home     string
	// Namespace is used if the container has several user IDs: a descriptor from
	// IDs.CommandNamespace. 0: the container has only one user ID.
	Namespace int
	// Beside is the container's command if another one is executed beside it.
	Beside *Command
	// Inodes is not nil if files show emulated owners, as in a build step with one user ID. The
	// owners of symbolic links are written to it.
	Inodes io.Writer
	// FixedIDs lets setuid succeed without an effect, with one user ID.
	FixedIDs bool
	// KeepsCapabilities leaves a process in its user namespace after setuid, so that sudo can still manage the network.
	KeepsCapabilities bool
	// HasVolumes is set if the mounts may have files whose owners were never recorded.
	HasVolumes bool
	// Warnings gets lines for the user if the emulation is incomplete. It may be nil.
	Warnings io.Writer
	// NoProc is that of the container's Root.
	NoProc bool

	// joined are the namespaces that the launcher enters, in order. They are its descriptors from joinFD on.
	joined      []namespace
	confinement *Confinement
	command     *Command // the container's; its PID is set before any of its programs runs
}

// LookupUser finds USER[:GROUP] in the container's own /etc/passwd and /etc/group. An
// empty name means root. Call it inside of the container's root.
func LookupUser(name string) (Identity, error) {
	passwd, closePasswd := openTable("/etc/passwd")
	defer closePasswd()
	group, closeGroup := openTable("/etc/group")
	defer closeGroup()
	u, err := user.GetExecUser(name, &user.ExecUser{Home: "/"}, passwd, group)
	if err != nil {
		return Identity{}, err // it names the user or group
	}
	return Identity{UID: u.Uid, GID: u.Gid, Groups: u.Sgids, Home: u.Home}, nil
}

// maxTable limits the part of /etc/passwd and /etc/group that is read, in bytes.
const maxTable = 16 << 20

// openTable opens a table of users or groups. It returns nil if there is none. The
// container's programs may have replaced it by something that would block this process.
func openTable(path string) (r io.Reader, done func()) {
	fd, err := openPath(unix.AT_FDCWD, path, unix.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, func() {}
	}
	f := os.NewFile(uintptr(fd), path)
	done = func() { f.Close() }
	if st, err := f.Stat(); err != nil || !st.Mode().IsRegular() {
		return nil, done
	}
	return io.LimitReader(f, maxTable), done
}

// AddGroups adds groups by name or number.
func (id *Identity) AddGroups(names []string) error {
	if len(names) == 0 {
		return nil
	}
	group, closeGroup := openTable("/etc/group")
	defer closeGroup()
	more, err := user.GetAdditionalGroups(names, group)
	if err != nil {
		return fmt.Errorf("--group: %w", err)
	}
	id.Groups = append(id.Groups, more...)
	return nil
}

// groupSize is the size of the kernel's gid_t.
const groupSize = 4

// allGroups returns the groups as the kernel has them. The user's own is among them, as
// with Docker.
func (id *Identity) allGroups() (list []byte) {
	for _, g := range slices.Compact(slices.Concat([]int{id.GID}, id.Groups)) {
		list = binary.NativeEndian.AppendUint32(list, uint32(g))
	}
	return list
}

// enter makes a launcher create its own user namespace, in which the user with the IDs uid
// and gid is id. The launcher has all capabilities there. It has to create the namespace
// itself: another process could not write its ID maps, because the shim is not dumpable
// (PR_SET_DUMPABLE), which its children inherit until they execute a program.
func (id Identity) enter(l *launch.Launcher, uid, gid int) {
	l.Call("make a user namespace", unix.SYS_UNSHARE, unix.CLONE_NEWUSER)
	for _, f := range id.idFiles(uid, gid) {
		at := unix.AT_FDCWD
		l.Call("open "+f.name, unix.SYS_OPENAT, at, []byte("/proc/self/"+f.name+"\x00"), unix.O_WRONLY|unix.O_CLOEXEC)
		l.Call("write "+f.name, unix.SYS_WRITE, launch.Result, []byte(f.text), len(f.text))
	}
}

// An idFile is a file of /proc/PID that sets the IDs of a new user namespace.
type idFile struct{ name, text string }

// idFiles returns the files for a user namespace in which the user with the IDs uid and gid is id.
func (id Identity) idFiles(uid, gid int) []idFile {
	return []idFile{
		{"setgroups", "deny"},
		{"uid_map", fmt.Sprintf("%d %d 1", id.UID, uid)},
		{"gid_map", fmt.Sprintf("%d %d 1", id.GID, gid)},
	}
}

// become makes a launcher change its user and groups to those of id, in a namespace
// with several user IDs.
func (id Identity) become(l *launch.Launcher) {
	groups := id.allGroups()
	l.Call("set groups", unix.SYS_SETGROUPS, len(groups)/groupSize, groups)
	l.Call("set group", unix.SYS_SETRESGID, id.GID, id.GID, id.GID)
	l.Call("set user", unix.SYS_SETRESUID, id.UID, id.UID, id.UID)
}

// Capabilities are Docker's names of the capabilities, in the order of their numbers
// (include/uapi/linux/capability.h).
var Capabilities = []string{
	"CHOWN", "DAC_OVERRIDE", "DAC_READ_SEARCH", "FOWNER", "FSETID", "KILL", "SETGID", "SETUID", "SETPCAP",
	"LINUX_IMMUTABLE", "NET_BIND_SERVICE", "NET_BROADCAST", "NET_ADMIN", "NET_RAW", "IPC_LOCK", "IPC_OWNER",
	"SYS_MODULE", "SYS_RAWIO", "SYS_CHROOT", "SYS_PTRACE", "SYS_PACCT", "SYS_ADMIN", "SYS_BOOT", "SYS_NICE",
	"SYS_RESOURCE", "SYS_TIME", "SYS_TTY_CONFIG", "MKNOD", "LEASE", "AUDIT_WRITE", "AUDIT_CONTROL", "SETFCAP",
	"MAC_OVERRIDE", "MAC_ADMIN", "SYSLOG", "WAKE_ALARM", "BLOCK_SUSPEND", "AUDIT_READ", "PERFMON", "BPF",
	"CHECKPOINT_RESTORE",
}

// environ returns env with the variables that a container's command always has.
func (id Identity) environ(env []string) []string {
	has := func(name string) bool {
		return slices.ContainsFunc(env, func(kv string) bool { return strings.HasPrefix(kv, name+"=") })
	}
	if !has("HOME") {
		env = append(env, "HOME="+id.Home)
	}
	if !has("PATH") {
		env = append(env, "PATH="+DefaultPath)
	}
	return env
}

// DefaultPath is the PATH of a command whose image sets none, as with Docker.
const DefaultPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
