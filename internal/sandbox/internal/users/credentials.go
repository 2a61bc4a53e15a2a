package users

import (
	"encoding/binary"
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/image/owners"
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
	joined    bool // the server has moved the process there
	patched   bool // its C library answers getuid: see stubs.go
	hidden    bool // it sees the kernel's IDs in place of these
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
		return c.change(next, r)
	}
}

func changeGroup(apply change) func(*call, arguments) result {
	return func(c *call, a arguments) result {
		next := c.credentials()
		r := apply(&next.group, next.privileged(), uint32(a[0]), uint32(a[1]), uint32(a[2]))
		return c.change(next, r)
	}
}

// change ends a call that may have changed the IDs.
func (c *call) change(next credentials, r result) result {
	if r.errno != 0 || next == c.credentials() { // C libraries repeat the call in each thread
		return r
	}
	return c.show(next, r)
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

// become gives the caller's process other credentials, and then returns r.
func (c *call) become(next credentials, r result) result {
	if r != byKernel && errors.Is(c.hold(), errInterrupted) { // a traced process has to change its IDs too
		return outcome(errInterrupted)
	}
	if err := c.record(next); err != nil {
		return outcome(err)
	}
	return r
}

// record stores the credentials of the caller's process.
func (c *call) record(next credentials) error {
	index, ok := c.server.indexOf(next)
	if !ok {
		return unix.EAGAIN
	}
	var limit unix.Rlimit
	if err := unix.Prlimit(int(c.PID), unix.RLIMIT_LOCKS, nil, &limit); err != nil {
		return err
	}
	limit.Cur = limitBase + uint64(index)
	return unix.Prlimit(int(c.PID), unix.RLIMIT_LOCKS, &limit, nil)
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

// getIDs is getresuid(2).
func (c *call) getIDs(i ids, a arguments) result {
	if c.credentials().hidden {
		return byKernel
	}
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

// execute changes the caller's IDs before the kernel executes execve(2). Without Mode.Owners, startProgram does that.
func (c *call) execute(arg fileArg) result {
	f, err := c.find(arg)
	if err != nil || f.st.Mode&unix.S_IFMT != unix.S_IFREG || f.st.Mode&0o111 == 0 {
		return byKernel
	}
	c.become(c.afterExec(f), byKernel) // also if they stay: the other servers do not know the first ones
	return byKernel
}

// afterExec returns the credentials with which the caller runs a program.
func (c *call) afterExec(f *file) credentials {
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
	return next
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
	claimed := of.answers() // the peer may say who it is, as a client of D-Bus does
	if !c.server.cfg.Owners && !of.joined && !c.credentials().joined && claimed[1] == of.shown.UID {
		return nil, errors.ErrUnsupported // the kernel shows the caller's own user, as it does for files
	}
	return &unix.Ucred{Pid: int32(inside), Uid: claimed[1], Gid: claimed[3]}, err
}
