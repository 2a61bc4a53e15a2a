package container

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"os"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container/launch"
)

// A Confinement limits the rights of a container's processes. The node creates it with
// package confine, and sends it to the shim.
type Confinement struct {
	Capabilities []string
	// Filters are two seccomp filters. The first one answers system calls about owners
	// and identities, if the container has one user ID and the shim cannot answer them. The
	// second is a profile.
	Filters []Filter
	// Init puts a small init in front of the container's command, as with --init.
	Init bool
	// Attributes are missing in the records of versions that had none.
	Attributes Attributes
	// MaskedPaths of /proc and /sys are hidden, ReadonlyPaths cannot be written to.
	MaskedPaths, ReadonlyPaths []string
}

// program returns a file to execute in place of path: it enters the container, applies the
// confinement and then executes path.
func (c *Confinement) program(id Identity, limits []Limit, path string, attr *syscall.ProcAttr) (*os.File, error) {
	l, terminal := launch.New(path), attr.Sys.Setctty
	filters := c.Filters
	replaced := id.Namespace != 0 // the first filter is not needed
	if !replaced {
		l.Call("set no_new_privs", unix.SYS_PRCTL, unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
		replaced = len(filters) > 0 && id.listen(l)
	}
	if replaced {
		filters = filters[min(1, len(filters)):]
	} else if id.Inodes != nil {
		return nil, errNoListener
	}
	id.enterNamespaces(l)
	if id.Beside == nil {
		if terminal {
			if err := mountConsole(l, attr.Files[0]); err != nil {
				return nil, fmt.Errorf("%s: %w", console, err)
			}
		}
		c.mountProc(l, id.NoProc, attr.Sys.UseCgroupFD && isCgroupDirFree())
	}
	id.awaitShim(l, terminal)
	// Do this while the process has all capabilities, because the directory may belong to
	// another user.
	enterDir(l, attr.Dir)
	for i, name := range Capabilities {
		if !c.keeps(name, id) && i <= lastCapability() {
			l.Call("give up capability "+name, unix.SYS_PRCTL, unix.PR_CAPBSET_DROP, i)
		}
	}
	setLimits(l, limits)
	c.Attributes.apply(l)
	for _, f := range filters {
		l.Call("install a seccomp filter", unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, f.program())
	}
	if id.Namespace != 0 {
		id.become(l)
	}
	switch {
	case id.NoProc: // the shim is the init. This comes last, because a change of IDs clears it
		l.Call("end with the init", unix.SYS_PRCTL, unix.PR_SET_PDEATHSIG, int(unix.SIGKILL))
	case c.Init && id.Beside == nil:
		l.Supervise(terminal)
	}
	return l.File()
}

// keeps reports whether a command keeps a capability. The replacements of su and gosu map root into a new user namespace,
// for which Linux 5.12 and later want SETFCAP. It gives no privileges, because no_new_privs is set.
func (c *Confinement) keeps(capability string, id Identity) bool {
	hasReplacements := id.Namespace == 0 && id.Inodes == nil
	if capability == "SETFCAP" && hasReplacements && slices.Contains(c.Capabilities, "SETUID") {
		return true
	}
	return slices.Contains(c.Capabilities, capability)
}

// enterDir makes a launcher change to a directory that the image or a client chose. The
// shim's descriptors are closed by then, and openPath explains the flag.
func enterDir(l *launch.Launcher, dir string) {
	var how []byte
	for _, field := range []uint64{unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC, 0, unix.RESOLVE_NO_MAGICLINKS} {
		how = binary.NativeEndian.AppendUint64(how, field)
	}
	at := unix.AT_FDCWD
	l.Call("open the working directory", unix.SYS_OPENAT2, at, []byte(cmp.Or(dir, "/")+"\x00"), how, len(how))
	l.Call("enter the working directory", unix.SYS_FCHDIR, launch.Result)
}

// A Limit is a limit of setrlimit(2).
type Limit struct {
	Resource   int
	Soft, Hard uint64
}

func setLimits(l *launch.Launcher, limits []Limit) {
	for _, r := range limits {
		value := binary.NativeEndian.AppendUint64(binary.NativeEndian.AppendUint64(nil, r.Soft), r.Hard)
		l.Call("set a limit (ulimit)", unix.SYS_PRLIMIT64, 0, r.Resource, value)
	}
}

// StartLimited starts path with limits, and without other changes.
func StartLimited(limits []Limit, path string, argv []string, attr *syscall.ProcAttr) (pid int, err error) {
	if len(limits) == 0 {
		return syscall.ForkExec(path, argv, attr)
	}
	l := launch.New(path)
	setLimits(l, limits)
	program, err := l.File()
	if err != nil {
		return 0, err
	}
	defer program.Close()
	return syscall.ForkExec(descriptorPath(program), argv, attr)
}

// Start starts path as id, confined, and returns its process ID. attr.Files are the
// standard files. The process has a session of its own.
func (c *Confinement) Start(id Identity, limits []Limit, path string, argv []string, attr *syscall.ProcAttr) (pid int, err error) {
	id.command = id.Beside
	return c.start(id, limits, path, argv, attr, func(int) error { return nil })
}

// StartFirst is like Start, for the container's command: others can be started beside it.
func (c *Confinement) StartFirst(id Identity, limits []Limit, path string, argv []string, attr *syscall.ProcAttr) (*Command, error) {
	first := &Command{UID: id.UID, GID: id.GID}
	id.command = first
	_, err := c.start(id, limits, path, argv, attr, func(pid int) error {
		first.PID = pid
		return first.openNamespaces()
	})
	return first, err
}

func (c *Confinement) start(id Identity, limits []Limit, path string, argv []string, attr *syscall.ProcAttr, begin func(pid int) error) (pid int, err error) {
	id.confinement = c
	done, err := id.findNamespaces()
	if err != nil {
		return 0, err
	}
	defer done()
	program, err := c.program(id, limits, path, attr)
	if err != nil {
		return 0, err
	}
	defer program.Close()
	attr.Env = id.environ(attr.Env)
	attr.Dir = "" // the launcher changes to it
	if id.Namespace != 0 {
		shareOutput(attr.Files)
	}
	// The launcher does this for its next process.
	attr.Dir, attr.Sys.Setsid, attr.Sys.Setctty = "", false, false
	pidfd := attr.Sys.PidFD
	attr.Sys.PidFD = nil
	return id.launch(program, argv, attr, func(pid int) error {
		if pidfd != nil {
			var err error
			if *pidfd, err = unix.PidfdOpen(pid, 0); err != nil {
				return os.NewSyscallError("pidfd_open", err)
			}
		}
		return begin(pid)
	})
}

// shareOutput lets a command that runs as another user open /dev/stdout and
// /dev/stderr, to which many images write their logs. Only processes with the
// descriptor can reach a pipe, and only the container a terminal.
func shareOutput(files []uintptr) {
	for _, fd := range files {
		var st unix.Stat_t
		if unix.Fstat(int(fd), &st) != nil {
			continue
		}
		if kind := st.Mode & unix.S_IFMT; kind == unix.S_IFIFO || kind == unix.S_IFCHR {
			_ = unix.Fchmod(int(fd), 0o666) // output works anyway
		}
	}
}
