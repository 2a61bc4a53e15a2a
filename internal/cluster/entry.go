package cluster

import (
	"net/netip"

	etcdraft "go.etcd.io/raft/v3"

	"github.com/ovnd/ovnd/internal/disk/statedir"
)

/* The entry

SwarmKit knows managers by their advertised addresses. These may lead nowhere from a worker's network:
a cloud server advertises a private address, or a manager has moved. The host and port by which the
worker joined, its entry, is therefore tried for every manager; see managerResolver. */

// Entry returns the host and port by which this node joined, or was last told to find a manager. It
// is empty for the node that started the swarm.
func (l *localNode) Entry() string {
	r, _ := l.current()
	return r.config().JoinedBy
}

// SetEntry tells a member the new host and port of a manager. The node remembers it.
func (l *localNode) SetEntry(manager string) error {
	r, _ := l.current()
	if r == nil {
		return errNoSwarm
	}
	r.update(func(s *runnerState) { s.config.JoinedBy = statedir.ManagerAddr(manager) })
	return l.state.save(r.config)
}

// EntryLeadsTo records the advertised address of the manager that answers at the entry; the zero
// address if none does. Connections to that manager then try the entry first.
func (l *localNode) EntryLeadsTo(manager netip.Addr) { l.behindEntry.Store(&manager) }

// addrsOf returns the addresses to try for a connection to a manager, the best first.
func (l *localNode) addrsOf(manager string, asManager bool) []string {
	r, _ := l.current()
	sc := r.config()
	behind := l.behindEntry.Load()
	switch {
	case asManager && manager == sc.AdvertiseAddr.String() && sc.ListenAddr.Addr().IsUnspecified():
		// A router that forwards the port may not do so from inside (no hairpin NAT).
		return []string{netip.AddrPortFrom(loopback, sc.ListenAddr.Port()).String(), manager}
	case asManager || sc.JoinedBy == "" || sc.JoinedBy == manager:
		return []string{manager} // raft needs the very manager that it names
	case behind != nil && *behind == addrPort(manager).Addr():
		return []string{sc.JoinedBy, manager}
	}
	return []string{manager, sc.JoinedBy}
}

// ManagerError returns why this node has no session with the managers, or nil if it has one or has
// not failed yet.
func (l *localNode) ManagerError() error {
	r, _ := l.current()
	st := r.snapshot()
	if st.leaderless && st.raft != nil && st.raft.node.Status().Lead == etcdraft.None {
		return errNoLeader
	}
	return st.sessionErr
}

func (l *localNode) setSessionError(err error) {
	if r, _ := l.current(); r != nil {
		r.update(func(s *runnerState) { s.sessionErr = err })
	}
}

// Changed returns a channel that is closed when this node's role, session or entry may have changed.
func (l *localNode) Changed() <-chan struct{} {
	_, changed := l.current()
	return changed
}

// HasWorkerRole reports whether this node's certificate is a worker's. Unlike IsManager it does not
// depend on whether a manager has started yet.
func (l *localNode) HasWorkerRole() bool { return l.state.isWorker() }
