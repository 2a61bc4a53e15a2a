package users

import (
	"errors"
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/image/owners"
	"github.com/ovnd/ovnd/internal/sandbox/internal/seccomp"
)

// maxNamespaces limits the user namespaces that a container's servers keep open. For further users, each process gets its own.
const maxNamespaces = 64

// A namespaceKey names the user namespace for a user inside another one. The processes of a user share it, so that
// they may trace each other.
type namespaceKey struct {
	parent uint64 // its inode
	user   owners.Owner
}

// A namespace is a user namespace that the caller has a descriptor of.
type namespace struct {
	user  owners.Owner
	inode uint64
	fd    int // the caller's
}

// offerNamespace gives the caller a descriptor of the user namespace that shows next. It returns nil if the caller
// should stay where it is, or cannot leave.
func (c *call) offerNamespace(next credentials, threads uint32) (*namespace, error) {
	user, wanted := next.wantedUser()
	if !wanted || threads != 1 || !c.mayJoin() {
		return nil, nil
	}
	fd, err := c.openNamespace(next, user)
	var st unix.Stat_t
	if err == nil {
		err = unix.Fstat(fd, &st)
	}
	if err != nil {
		c.server.warn(noNamespaceWarning, err)
		return nil, err
	}
	added, err := c.give(fd, unix.O_CLOEXEC)
	if err != nil {
		return nil, err
	}
	return &namespace{user, st.Ino, added}, nil
}

const noNamespaceWarning = "WARNING: a process has changed its user, but its files still appear to belong to the earlier one (%v). " +
	"Use the label ovnd.users=all, or subordinate IDs: see \"ovnd doctor\"\n"

// mayJoin reports false if the caller would lose its ambient capabilities, or has a seccomp filter of its own, which
// could kill it for setns(2).
func (c *call) mayJoin() bool {
	if c.server.cfg.NewNamespace == nil || c.abi == seccomp.X32 {
		return false
	}
	ambient, err := statusField(c.PID, "CapAmb", 16)
	filters, _ := statusField(c.PID, "Seccomp_filters", 10)
	inherited, _ := statusField(uint32(os.Getpid()), "Seccomp_filters", 10)
	return err == nil && ambient == 0 && filters <= inherited+uint32(c.server.cfg.Filters)
}

// openNamespace returns the user namespace for a user, inside the caller's. The descriptor is valid until the answer.
func (c *call) openNamespace(caller credentials, user owners.Owner) (int, error) {
	s, key := c.server, namespaceKey{caller.namespace, user}
	s.namespacesMu.Lock()
	defer s.namespacesMu.Unlock()
	if fd, ok := s.namespaces[key]; ok {
		return fd, nil
	}
	parent, err := c.keep(unix.Open(fmt.Sprintf("/proc/%d/ns/user", c.PID), unix.O_RDONLY|unix.O_CLOEXEC, 0))
	if err != nil {
		return -1, err
	}
	fd, err := s.cfg.NewNamespace(parent, user, caller.shown)
	if err != nil || len(s.namespaces) == maxNamespaces {
		return c.keep(fd, err)
	}
	s.namespaces[key] = fd
	return fd, nil
}

// join moves the thread into the namespace. Unlike unshare(2), setns(2) also works after chroot(2).
func (t *tracee) join(n *namespace) error {
	if t.abi.Is32Bit() != (t.saved.size == 4) { // a 64-bit program has made a 32-bit call, whose registers differ
		return errors.ErrUnsupported
	}
	err := t.execute("setns", uint64(n.fd), unix.CLONE_NEWUSER)
	_ = t.execute("close", uint64(n.fd), 0) // fails if the thread was killed
	return err
}

// openRawSocket is socket(2) for a process that has left NET_RAW behind by joining a namespace. Set-user-ID programs such
// as fping and check_icmp need it.
func (c *call) openRawSocket(a arguments) result {
	own, ownErr := os.Stat("/proc/thread-self/ns/net")
	its, err := os.Stat(fmt.Sprintf("/proc/%d/ns/net", c.PID))
	if !c.server.cfg.RawSockets || !c.credentials().joined || err != nil || ownErr != nil || !os.SameFile(own, its) {
		return byKernel
	}
	if err := c.hold(); err != nil {
		return outcome(err)
	}
	fd, err := c.keep(unix.Socket(int(int32(a[0])), int(int32(a[1]))|unix.SOCK_CLOEXEC, int(int32(a[2]))))
	if err == nil {
		fd, err = c.give(fd, a[1])
	}
	if err != nil {
		return outcome(err)
	}
	return value(uint32(fd))
}

// followNamespace gives a process that has entered another user namespace the IDs that it has there. A replacement for gosu
// does that, and so do sandboxes such as bubblewrap.
func (s *Server) followNamespace(pid uint32, c credentials) credentials {
	var namespace unix.Stat_t
	process := strconv.Itoa(int(pid))
	if unix.Stat("/proc/"+process+"/ns/user", &namespace) != nil || namespace.Ino == c.namespace {
		return c
	}
	shown, ok := MappedOwner(process)
	if !ok {
		return c
	}
	if !s.cfg.IDs && shown != s.cfg.User {
		c.groups = ""
	}
	return credentials{
		user: sameIDs(shown.UID), group: sameIDs(shown.GID), groups: c.groups,
		namespace: namespace.Ino, shown: shown, patched: c.patched,
	}
}

// MappedOwner returns the one user and group of a process's user namespace. process is a name in /proc. ok is false if
// the process has ended, or has not written both maps yet.
func MappedOwner(process string) (o owners.Owner, ok bool) {
	read := func(file string, id *uint32) bool {
		text, _ := os.ReadFile("/proc/" + process + "/" + file) // an empty one does not parse
		_, err := fmt.Sscan(string(text), id)
		return err == nil
	}
	ok = read("uid_map", &o.UID) && read("gid_map", &o.GID)
	return o, ok
}
