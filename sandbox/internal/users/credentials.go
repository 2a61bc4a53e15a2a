package users

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/imagefs/owners"
)

const (
	// A process has the index of its credentials in its soft limit RLIMIT_LOCKS, plus limitBase. Children inherit
	// that limit, and Linux does not use it.
	limitBase = 1 << 40
	// maxCredentials limits the different sets of IDs in a container.
	maxCredentials = 1 << 14
	// maxGroups limits the groups of a process.
	maxGroups = 1024
	// groupSize is the size of the kernel's gid_t.
	groupSize = 4
	// unchanged is the ID -1.
	unchanged = ^uint32(0)
)

// credentials are the emulated IDs of a process: see credentials(7).
type credentials struct {
	user, group ids
	groups      string // as the kernel has them
	keepCaps    bool   // PR_SET_KEEPCAPS
	keptCaps    bool   // the process has left root with keepCaps
	// Without Mode.Owners the kernel shows one user, in the process's user namespace.
	namespace uint64
	shown     owners.Owner
}

func (c credentials) privileged() bool { return c.user.effective == 0 || c.keptCaps }

func (c credentials) owner() owners.Owner { return owners.Owner{UID: c.user.files, GID: c.group.files} }

func (c credentials) inGroup(gid uint32) bool {
	for group := range slices.Chunk([]byte(c.groups), groupSize) {
		if binary.NativeEndian.Uint32(group) == gid {
			return true
		}
	}
	return gid == c.group.files
}

// ids are the user IDs of a process, or its group IDs.
type ids struct{ real, effective, saved, files uint32 }

func sameIDs(id uint32) ids { return ids{id, id, id, id} }

func (i *ids) has(id uint32) bool {
	return id == unchanged || id == i.real || id == i.effective || id == i.saved
}

// A change applies the arguments of a call to IDs.
type change func(i *ids, privileged bool, a, b, c uint32) result

// set is setuid(2).
func (i *ids) set(privileged bool, id, _, _ uint32) result {
	switch {
	case id == unchanged:
		return outcome(unix.EINVAL)
	case privileged:
		*i = sameIDs(id)
	case id == i.real || id == i.saved:
		i.effective, i.files = id, id
	default:
		return outcome(unix.EPERM)
	}
	return success
}

// setRealEffective is setreuid(2).
func (i *ids) setRealEffective(privileged bool, realID, effective, _ uint32) result {
	if !privileged && realID != unchanged && realID != i.real && realID != i.effective {
		return outcome(unix.EPERM)
	}
	leavesReal := effective != unchanged && effective != i.real
	r := i.setAll(privileged, realID, effective, unchanged)
	if r == success && (realID != unchanged || leavesReal) {
		i.saved = i.effective
	}
	return r
}

// setAll is setresuid(2).
func (i *ids) setAll(privileged bool, realID, effective, saved uint32) result {
	own := i.has(realID) && i.has(effective) && i.has(saved)
	if !privileged && !own {
		return outcome(unix.EPERM)
	}
	i.real, i.effective, i.saved = or(realID, i.real), or(effective, i.effective), or(saved, i.saved)
	i.files = i.effective
	return success
}

// setFiles is setfsuid(2), which returns the earlier ID.
func (i *ids) setFiles(privileged bool, id, _, _ uint32) result {
	earlier := i.files
	if privileged || i.has(id) {
		i.files = or(id, earlier)
	}
	return value(earlier)
}

// or returns id, unless it is -1.
func or(id, old uint32) uint32 {
	if id == unchanged {
		return old
	}
	return id
}

func changeUser(apply change) func(*call, arguments) result {
	return func(c *call, a arguments) result {
		next := c.credentials()
		privileged := next.privileged()
		r := apply(&next.user, privileged, uint32(a[0]), uint32(a[1]), uint32(a[2]))
		next.keptCaps = privileged && next.keepCaps
		return c.become(next, r)
	}
}

func changeGroup(apply change) func(*call, arguments) result {
	return func(c *call, a arguments) result {
		next := c.credentials()
		r := apply(&next.group, next.privileged(), uint32(a[0]), uint32(a[1]), uint32(a[2]))
		return c.become(next, r)
	}
}

func (c *call) credentials() credentials { return c.server.credentialsOf(c.PID) }

func (s *Server) credentialsOf(pid uint32) credentials {
	var limit unix.Rlimit
	_ = unix.Prlimit(int(pid), unix.RLIMIT_LOCKS, nil, &limit) // fails if the process has ended
	c, ok := s.at(limit.Cur - limitBase)
	if !ok {
		c = s.first
	}
	if s.cfg.Owners {
		return c
	}
	return s.followNamespace(pid, c)
}

func (s *tables) at(index uint64) (c credentials, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if index >= uint64(len(s.known)) {
		return c, false
	}
	return s.known[index], true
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
	return credentials{user: sameIDs(shown.UID), group: sameIDs(shown.GID), groups: c.groups, namespace: namespace.Ino, shown: shown}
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

// become gives the caller's process other credentials, and then returns r.
func (c *call) become(next credentials, r result) result {
	index, ok := c.server.indexOf(next)
	if !ok {
		return outcome(unix.EAGAIN)
	}
	if r != byKernel && errors.Is(c.hold(), errInterrupted) { // a traced process has to change its IDs too
		return outcome(errInterrupted)
	}
	var limit unix.Rlimit
	err := unix.Prlimit(int(c.PID), unix.RLIMIT_LOCKS, nil, &limit)
	if err == nil {
		limit.Cur = limitBase + uint64(index)
		err = unix.Prlimit(int(c.PID), unix.RLIMIT_LOCKS, &limit, nil)
	}
	if err != nil {
		return outcome(err)
	}
	return r
}

func (s *tables) indexOf(c credentials) (index int, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if index, ok = s.indexes[c]; ok || len(s.known) >= maxCredentials {
		return index, ok
	}
	s.indexes[c] = len(s.known)
	s.known = append(s.known, c)
	return len(s.known) - 1, true
}

// keepLimit ignores a new RLIMIT_LOCKS, which PAM sets.
func (c *call) keepLimit(a arguments) result {
	if a[2] == 0 {
		return byKernel
	}
	if a[3] == 0 {
		return success
	}
	return outcome(c.write(a[3], bytesOf(&unix.Rlimit{Cur: unix.RLIM_INFINITY, Max: unix.RLIM_INFINITY})))
}

// effectiveUser is geteuid(2). Git asks only to compare the answer with the owner of its repository. So unless files
// show their owners, it gets the user who appears to own them all.
func (c *call) effectiveUser(arguments) result {
	own := c.credentials()
	if !c.server.cfg.Owners && own.user.effective != own.shown.UID {
		if name, _, _ := strings.Cut(c.program(), "-"); name == "git" { // also git-upload-pack and the like
			return value(own.shown.UID)
		}
	}
	return value(own.user.effective)
}

// getIDs is getresuid(2).
func (c *call) getIDs(i ids, a arguments) result {
	for n, id := range []uint32{i.real, i.effective, i.saved} {
		if err := c.write(a[n], bytesOf(&id)); err != nil {
			return outcome(err)
		}
	}
	return success
}

func (c *call) getGroups(a arguments) result {
	groups := c.credentials().groups
	if groups == "" && !c.server.cfg.IDs {
		return byKernel
	}
	count := uint32(len(groups) / groupSize)
	switch size := int32(a[0]); {
	case size == 0:
		return value(count)
	case size < int32(count):
		return outcome(unix.EINVAL)
	}
	if err := c.write(a[1], []byte(groups)); err != nil {
		return outcome(err)
	}
	return value(count)
}

func (c *call) setGroups(a arguments) result {
	next := c.credentials()
	if !next.privileged() {
		return outcome(unix.EPERM)
	}
	if uint32(a[0]) > maxGroups {
		return outcome(unix.EINVAL)
	}
	groups := make([]byte, uint32(a[0])*groupSize)
	if err := c.read(a[1], groups); err != nil {
		return outcome(err)
	}
	next.groups = string(groups)
	return c.become(next, success)
}

func (c *call) keepCapabilities(a arguments) result {
	next := c.credentials()
	next.keepCaps = a[1] != 0
	return c.become(next, byKernel)
}

// execute changes the caller's IDs as execve(2) does.
func (c *call) execute(arg fileArg) result {
	f, err := c.find(arg)
	if err != nil || f.st.Mode&unix.S_IFMT != unix.S_IFREG || f.st.Mode&0o111 == 0 {
		return byKernel
	}
	next := c.credentials()
	next.keepCaps, next.keptCaps = false, false
	if c.server.cfg.NoNewPrivileges {
		f.st.Mode &^= setID
	}
	if f.st.Mode&unix.S_ISUID != 0 {
		next.user.effective = c.ownerOf(f).UID
	}
	if f.st.Mode&unix.S_ISGID != 0 {
		next.group.effective = c.ownerOf(f).GID
	}
	for _, i := range []*ids{&next.user, &next.group} {
		i.saved, i.files = i.effective, i.effective
	}
	c.become(next, byKernel) // also if they stay: the other servers do not know the first ones
	return byKernel
}

// peerCredentials is SO_PEERCRED, by which PostgreSQL and MariaDB recognize local users.
func (c *call) peerCredentials(a arguments) result {
	var size uint32
	if int32(a[1]) != unix.SOL_SOCKET || c.read(a[4], bytesOf(&size)) != nil || size < unix.SizeofUcred {
		return byKernel
	}
	peer, err := c.peer(int(int32(a[0])))
	if err != nil {
		return byKernel
	}
	size = unix.SizeofUcred
	if err := c.write(a[3], bytesOf(peer)); err != nil {
		return outcome(err)
	}
	return outcome(c.write(a[4], bytesOf(&size)))
}

// multiplexedPeerCredentials is peerCredentials through socketcall(2), which has the arguments in memory.
func (c *call) multiplexedPeerCredentials(outer arguments) result {
	var words [5]uint32
	if c.read(outer[1], bytesOf(&words)) != nil || words[2] != unix.SO_PEERCRED {
		return byKernel
	}
	var a arguments
	for i, w := range words {
		a[i] = uint64(w)
	}
	return c.peerCredentials(a)
}

// peer returns the process at the other end of the caller's socket, as the container sees it.
func (c *call) peer(socket int) (*unix.Ucred, error) {
	process, err := statusField(c.PID, "Tgid", 10)
	if err != nil {
		return nil, err
	}
	pidfd, err := c.keep(unix.PidfdOpen(int(process), 0))
	if err != nil {
		return nil, err
	}
	fd, err := c.keep(unix.PidfdGetfd(pidfd, socket, 0))
	if err != nil {
		return nil, err
	}
	peer, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil {
		return nil, err
	}
	inside, err := statusField(uint32(peer.Pid), "NSpid", 10)
	of := c.server.credentialsOf(uint32(peer.Pid))
	if !c.server.cfg.Owners && of.user.effective == of.shown.UID {
		return nil, errors.ErrUnsupported // the kernel shows the caller's own user, as it does for files
	}
	return &unix.Ucred{Pid: int32(inside), Uid: of.user.effective, Gid: of.group.effective}, err
}
