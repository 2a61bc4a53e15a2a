package overlay

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/nattraversal/relay"
)

/* A node's address in gossip

A reachable node has its real address in gossip, and listens on the swarm's ports there. Any other node roams: it has an
address that is made from its node ID, listens on no TCP port, and binds its data socket to no address. A node cannot
tell from its own address which kind it is, because NAT, a proxy or a firewall may lie on the way. So a worker asks a
manager to dial back (reach.go), and saves the verdict in nat.json. A manager needs a reachable address for raft
anyway, and roams only if it has started offline.

roams chooses the kind of address when a membership begins, and the membership keeps it. If the address no longer fits,
watchReachability asks the node to restart in its process, as for an upgrade:

	the node                        restarts when
	a manager, a reachable worker   the machine has had another address for moveDelay
	a reachable worker              its connections to managers all show that it cannot be reached (ruledOut)
	a roaming worker                a new measurement finds it reachable

A roaming worker needs no restart when its machine's address changes. Nor do blocked ports between two reachable nodes:
gossip and data take detours.

The node must not restart in a loop. At the same address the next membership takes the saved verdict without a
measurement, so a new verdict causes a restart only if it could be saved. And managers may disagree about a worker, so a
worker that has just been ruled out is not measured at the same address for maxRemeasure. */

const (
	// A node that might be reachable is measured again with exponential backoff between these delays.
	minRemeasure = 10 * time.Second
	maxRemeasure = 10 * time.Minute
	// nameInterval is the time between two lookups of a node's advertised name.
	nameInterval = 15 * time.Second
	// moveDelay is how long another address must last before the node moves there: a link that was
	// down for a moment returns with the old one.
	moveDelay = 2 * time.Second
)

// A Control says how this node reaches its managers: *cluster.Cluster, which documents the methods.
type Control interface {
	Entry() string
	EntryLeadsTo(manager netip.Addr)
	HasWorkerRole() bool
	AdvertisedName() string
	Offline() bool
	Moved() (now netip.Addr, moved bool)
	ManagerError() error
	Changed() <-chan struct{}
	CertificateProblem() (cause, remedy string)
}

// A natState is the last verdict on this node's address.
type natState struct {
	Local  netip.Addr `json:"local"`  // the address that was measured
	Behind bool       `json:"behind"` // others do not reach it
	// Lost is when a reachable node last found that it no longer is.
	Lost time.Time `json:"lost,omitzero"`
	// Port is that of the data socket of a node that roams. Routers and peers remember it.
	Port uint16 `json:"port,omitempty"`
}

func (o *Overlay) loadNATState() (s natState) {
	if err := jsonfile.Load(filepath.Join(o.gossipDir(), "nat.json"), &s); err != nil {
		o.log.Warn("cannot load the last result of this node's reachability check", "error", err)
	}
	return s
}

// editNATState changes the saved state.
func (o *Overlay) editNATState(edit func(*natState)) error {
	s := o.loadNATState()
	edit(&s)
	err := errors.Join(atomicfile.MkdirAll(o.gossipDir(), 0o700), jsonfile.SaveCache(filepath.Join(o.gossipDir(), "nat.json"), s))
	if err != nil {
		o.log.Warn("cannot save the result of this node's reachability check", "error", err)
	}
	return err
}

// roams reports whether a new membership takes the address that is made from the node's ID.
func (o *Overlay) roams(ctx context.Context, advertise netip.Addr) bool {
	switch {
	case o.Swarm.Offline():
		return true
	case !o.Swarm.HasWorkerRole(): // raft needs a reachable address anyway
		return false
	}
	saved := o.loadNATState()
	if saved.Local == advertise {
		return saved.Behind // watchReachability checks it
	}
	_, err := os.Stat(o.gossipDir())
	// Gossip has run here but left no verdict, as under an earlier version that had none and did not roam.
	unmeasured := err == nil && saved == natState{}
	verdict := o.measure(ctx, advertise)
	if verdict == verdictUnknown {
		// Roaming works everywhere, so the node roams unless something speaks for its real address.
		return !unmeasured && !o.Swarm.ChoseAddr() && !advertise.IsLoopback()
	}
	_ = o.editNATState(func(s *natState) { s.Local, s.Behind = advertise, verdict == verdictUnreachable }) // logged
	return verdict == verdictUnreachable
}

// probe prepares the measurement of this node at addr. It sends nothing.
func (o *Overlay) probe(addr netip.Addr) reachProbe {
	_, advertise, dataPath := o.Swarm.Addrs()
	return reachProbe{
		Addr: addr, Chosen: o.Swarm.ChoseAddr() || dataPath != advertise.Addr(),
		Gossip:   netip.AddrPortFrom(o.gossipBind(addr), o.gossipPort()),
		Data:     netip.AddrPortFrom(cluster.BindAddr(addr), o.Swarm.DataPathPort()),
		Managers: slices.Compact(slices.DeleteFunc(append([]string{o.Swarm.Entry()}, o.Swarm.Remotes()...), func(s string) bool { return s == "" })),
	}
}

func (o *Overlay) measure(ctx context.Context, addr netip.Addr) reachVerdict {
	n := o.probe(addr)
	var err error
	if n.Credentials, err = o.Swarm.Credentials(); err != nil {
		return verdictUnknown
	}
	return n.Measure(ctx)
}

// Restart returns a channel that receives the reason when the node has to restart in its process to
// use another address.
func (m *Membership) Restart() <-chan string { return m.restart }

// A reachability watches whether the membership's address still fits. One goroutine uses it.
type reachability struct {
	*Membership
	delay *backoff.Backoff // between measurements
	next  time.Time        // of the next measurement
	moved time.Time        // since when the machine has another address; zero: it has not
}

// watchReachability runs until ctx ends.
func (m *Membership) watchReachability(ctx context.Context) {
	r := reachability{Membership: m, delay: backoff.New(minRemeasure, maxRemeasure), next: time.Now().Add(minRemeasure)}
	for {
		reason, wait := r.check(ctx)
		if reason != "" {
			select {
			case m.restart <- reason:
			default:
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-m.traverse.networkNews: // the last measurement may be outdated, so the next one is due at once
			r.delay.Reset()
			r.next = time.Time{}
		case <-m.traverse.linkNews:
		case <-time.After(wait):
		}
	}
}

// check returns the reason why the node has to restart, or "" if its address still fits. wait is the time until the
// next check.
func (r *reachability) check(ctx context.Context) (reason string, wait time.Duration) {
	o := r.overlay
	addr, moved := o.Swarm.Moved()
	r.address.Store(&addr)
	if r.Roams() && o.Swarm.HasWorkerRole() {
		return r.checkRoaming(ctx, addr, moved)
	}
	wait = maxRemeasure
	if o.Swarm.AdvertisedName() != "" {
		wait = nameInterval
	}
	addrChanged := moved || r.lostBindAddr()
	switch {
	case !addrChanged:
		r.moved = time.Time{}
	case r.moved.IsZero():
		r.moved = time.Now()
		return "", moveDelay
	case time.Since(r.moved) < moveDelay:
		return "", moveDelay - time.Since(r.moved)
	default:
		return "this machine has another address, " + addr.String(), minRemeasure
	}
	isReachableWorker := !r.Roams() && o.Swarm.HasWorkerRole()
	if !isReachableWorker || !r.ruledOut(addr) {
		return "", wait
	}
	if err := o.editNATState(func(s *natState) { s.Local, s.Behind, s.Lost = addr, true, time.Now() }); err != nil {
		return "", wait // a restart would find the old verdict
	}
	return "NAT or a proxy lies between this node and the managers now", minRemeasure
}

// lostBindAddr reports whether a node behind a forwarding router has another local address now.
func (r *reachability) lostBindAddr() bool {
	bind := cluster.BindAddr(r.addrs[1])
	forwarded := bind != r.addrs[1] // the address that others use is the router's
	return !r.Roams() && forwarded && bind != r.sw.UnderlayAddr().Addr()
}

// ruledOut reports whether the node has connections to managers, and each shows that addr cannot be reached: the
// address is translated on the way, or is of another family than the manager's. That needs no dial-back. An address
// that the user chose is never ruled out.
func (r *reachability) ruledOut(addr netip.Addr) bool {
	probe := r.overlay.probe(addr)
	links := slices.DeleteFunc(r.traverse.relay.Links(), func(l relay.Link) bool { return !l.Manager || !l.Connected })
	return len(links) > 0 && !slices.ContainsFunc(links, func(l relay.Link) bool { return probe.Possible(l.Observation) })
}

// checkRoaming is check for a worker that roams. It measures the worker if that is due and may change the verdict.
func (r *reachability) checkRoaming(ctx context.Context, addr netip.Addr, moved bool) (reason string, wait time.Duration) {
	o := r.overlay
	managerAnswers := slices.ContainsFunc(r.traverse.relay.Links(), func(l relay.Link) bool {
		answered := l.Connected || l.Unsupported()
		return l.Manager && answered
	})
	staysOffline := o.Swarm.Offline() && !moved
	if !managerAnswers || r.ruledOut(addr) || staysOffline {
		return "", maxRemeasure
	}
	if saved := o.loadNATState(); saved.Local == addr && time.Since(saved.Lost) < maxRemeasure {
		return "", maxRemeasure // managers that disagree must not restart the node again and again
	}
	if time.Now().Before(r.next) {
		return "", time.Until(r.next)
	}
	r.next = time.Now().Add(r.delay.Next())
	if o.measure(ctx, addr) == verdictReachable && o.editNATState(func(s *natState) { s.Local, s.Behind = addr, false }) == nil {
		return "the managers reach this node at " + addr.String() + " now", minRemeasure
	}
	return "", time.Until(r.next)
}

// Roams reports whether others know this node by an address that is made from its node ID.
func (m *Membership) Roams() bool { return encap.IsNodeAddr(m.vtep) }
