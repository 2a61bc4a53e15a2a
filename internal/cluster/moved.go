package cluster

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/ca"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/wakeup"
)

/* A node whose machine has another address

A node saves its listen, advertised and data path addresses. At its next start the machine may no longer have them, as
when a laptop has changed networks. Reusing the saved addresses would then fail. But always taking the machine's current
address is wrong too: a node that the user has put on a VPN would move away whenever the VPN is down. So follow takes
the advertised address from the first row that applies:

	the user chose an interface, now or earlier      its address
	this start names an address                      that address
	the node advertises a host name                  the name's address; the saved one if a known name does not resolve
	the user chose the saved address (Fixed)         the saved one
	a manager's Home is back                         that address
	the node listened on an address that is gone     the machine's default address towards a manager
	this start asks to listen on all addresses       the same, if the machine does not have the saved one
	otherwise                                        the saved one

A machine that boots gets its addresses one by one, and that is no move. So resume keeps the saved addresses, and marks
the node as offline, while the machine lacks a network, a chosen address or interface, or an address of the node's IP
family. If Wi-Fi comes before Ethernet, nothing tells that from a move. A manager then moves, but remembers its Home, where
its workers go on looking for it.

A running node does not change these addresses. Moved tries resume on a copy of them, and package overlay decides
whether the node restarts.

A manager has a second problem. SwarmKit records the address with which the manager joined, and sends workers and raft
messages there. addressRecord corrects that record:

 1. recorded asks the swarm which address it has. The answer needs a leader, but a leader on another machine cannot reach
    this manager yet. So a manager that knows that it has moved waits only for leaderPatience, and then assumes that the
    swarm has its former address.
 2. rejoin sends another raft join request, through any manager. The leader takes it as a change of address.
 3. persist writes a raft snapshot, so that the correction survives this manager's next start.

Step 1 runs every movedInterval. Steps 2 and 3 follow only if the record is wrong, or is assumed to be. */

const (
	// movedInterval is the time between two comparisons of a manager's address with the
	// one that the swarm has recorded.
	movedInterval = 2 * time.Second
	// movedTimeout limits one attempt to correct the record. The leader tries to
	// connect to the new address for five seconds.
	movedTimeout = 10 * time.Second
	// leaderPatience is how long a manager that has moved waits for a leader's answer before it reports its new address
	// anyway. The leader cannot reach it before that report.
	leaderPatience = time.Second
)

// follow updates the addresses of a restarting node. Addresses in cfg take precedence.
// If the machine no longer has the advertised address, for example after a change of
// network, the node gets its default address towards a manager, unless the user had
// chosen the address. towards is empty if the node knows no other manager. Listen and
// data path addresses that equalled the advertised address change with it.
func (s *startConfig) follow(cfg *Config, towards string) error {
	old := *s
	listen, advertise := old.ListenAddr.Addr(), old.AdvertiseAddr.Addr()
	// If the node listens on some other address, the advertised one may be a router's, which this machine never has.
	// So its absence does not mean a move. A start that asks to listen on all addresses is the exception: it keeps a
	// router's address only if the user chose that address (Fixed).
	listensOnAdvertised := advertise == listen && !cfg.ListenAddr.Addr().IsValid()
	bindsOwnAddr := listensOnAdvertised || cfg.ListenAddr.Addr().IsUnspecified()
	switch {
	case cfg.AdvertiseInterface:
		s.Interface = cmp.Or(interfaceOf(cfg.AdvertiseAddr.Addr()), s.Interface)
	case cfg.AdvertiseAddr.Addr().IsValid() || cfg.AdvertiseName != "":
		s.Interface = ""
	}
	switch {
	case s.Interface != "":
		// The node waits for its IP family only on the interface that it had. A newly chosen one may have only the other.
		addr, err := addrOn(s.Interface, advertise, cmp.Or(old.Interface, interfaceOf(advertise), s.Interface) == s.Interface)
		if err != nil {
			return err
		}
		s.AdvertiseAddr = netip.AddrPortFrom(addr, cmp.Or(cfg.AdvertiseAddr.Port(), old.AdvertiseAddr.Port()))
		s.Fixed, s.AdvertiseName = false, ""
	case cfg.AdvertiseAddr.Addr().IsValid():
		port := cmp.Or(cfg.AdvertiseAddr.Port(), old.AdvertiseAddr.Port())
		s.AdvertiseAddr = netip.AddrPortFrom(cfg.AdvertiseAddr.Addr(), port)
		s.Fixed = !cfg.AdvertiseInterface // a user who names an interface has not chosen its address
		s.AdvertiseName = ""
	case cfg.AdvertiseName != "" || s.AdvertiseName != "":
		s.Fixed = true
		s.AdvertiseName = cmp.Or(cfg.AdvertiseName, s.AdvertiseName)
		addr, err := lookUpSelf(s.AdvertiseName, advertise)
		if err != nil && s.AdvertiseName != old.AdvertiseName { // a known name keeps its saved address while DNS fails
			return err
		}
		s.AdvertiseAddr = netip.AddrPortFrom(addr, cmp.Or(cfg.AdvertiseAddr.Port(), old.AdvertiseAddr.Port()))
	case s.Fixed:
		if advertise == listen && !netmon.IsLocal(advertise) {
			return lateError(fmt.Sprintf("the address %s, which was chosen for the node", advertise))
		}
	case s.isHomeBack():
		s.AdvertiseAddr, s.Home = netip.AddrPortFrom(s.Home, old.AdvertiseAddr.Port()), netip.Addr{}
	case advertise.IsValid() && bindsOwnAddr && !netmon.IsLocal(advertise):
		addr, err := defaultAddr(towards)
		if err != nil {
			return err
		}
		if towards == "" && addr.Is4() != advertise.Is4() { // otherwise the family is that of a manager
			return lateError(fmt.Sprintf("the node's address %s, or another one of that IP version", advertise))
		}
		s.AdvertiseAddr, s.Home = netip.AddrPortFrom(addr, old.AdvertiseAddr.Port()), cmp.Or(s.Home, advertise)
	}
	s.moveAlong(cfg, old)
	return s.checkLocal(listen, old.DataPathAddr)
}

// moveAlong updates the listen and data path addresses after the advertised one.
func (s *startConfig) moveAlong(cfg *Config, old startConfig) {
	listen, advertise := old.ListenAddr.Addr(), old.AdvertiseAddr.Addr()
	if s.AdvertiseAddr != old.AdvertiseAddr {
		s.former = old.AdvertiseAddr
	}
	switch {
	case cfg.ListenAddr.Addr().IsValid():
		s.ListenAddr = cfg.ListenAddr
	case s.AdvertiseName != "" && listen == advertise && !netmon.IsLocal(s.AdvertiseAddr.Addr()): // a router forwards the ports
		s.ListenAddr = netip.AddrPortFrom(anywhere(s.AdvertiseAddr.Addr()), old.ListenAddr.Port())
	case old.ListenAddr == old.AdvertiseAddr:
		s.ListenAddr = s.AdvertiseAddr
	case listen == advertise:
		s.ListenAddr = netip.AddrPortFrom(s.AdvertiseAddr.Addr(), old.ListenAddr.Port())
	}
	switch {
	case cfg.DataPathAddr.IsValid():
		s.DataPathAddr = cfg.DataPathAddr
	case old.DataPathAddr == advertise:
		s.DataPathAddr = s.AdvertiseAddr.Addr()
	}
}

// A lateError names an address or interface that the node has had, and that the machine may still get.
type lateError string

func (e lateError) Error() string { return "this machine does not have " + string(e) }

func (s *startConfig) isHomeBack() bool { return s.Home.IsValid() && netmon.IsLocal(s.Home) }

// addrOn returns the address of a chosen interface for a node that had some address. With sameFamily it waits
// for an address of that family: a router's advertisement often comes before DHCP's answer.
func addrOn(name string, had netip.Addr, sameFamily bool) (netip.Addr, error) {
	if interfaceOf(had) == name {
		return had, nil
	}
	addr, err := interfaceAddr(name)
	switch {
	case err == nil && (!sameFamily || !had.IsValid() || addr.Is4() == had.Is4()):
		return addr, nil
	case interfaceOf(had) != "": // the interface has a new name, or has become a port of a bridge or bond
		return had, nil
	}
	return addr, lateError(fmt.Sprintf("an address like %s on the interface %s, which was chosen for the node", had, name))
}

// Moved reports whether the node would get another address if it restarted now, and
// returns that address: the machine no longer has the node's, its advertised name has
// another, or an offline node has a network. A node keeps an address that the user chose,
// and does not move to loopback when the machine has no network. Moved may wait for DNS.
func (c *Cluster) Moved() (now netip.Addr, moved bool) {
	r, _ := c.current()
	had := r.config()
	addr := had.AdvertiseAddr.Addr()
	if !addr.IsValid() {
		return addr, false
	}
	stillFits := netmon.IsLocal(addr) && had.AdvertiseName == "" && !had.offline && !had.isHomeBack()
	if stillFits {
		c.awaited.Store(nil)
		return addr, false
	}
	sc := had
	err := sc.resume(&c.cfg, c.towards(sc))
	c.awaited.Store(&sc.awaited)
	if err != nil || sc.offline {
		return addr, false
	}
	now = sc.AdvertiseAddr.Addr()
	hasNewAddr := now != addr && !now.IsLoopback()
	return now, had.offline || hasNewAddr // an offline node listens on loopback, so even its saved address is a move
}

// checkLocal returns an error if this machine does not have an address. The error names
// the flag to use. It is a lateError if the node has had that address.
func (s *startConfig) checkLocal(had ...netip.Addr) error {
	if a := s.ListenAddr.Addr(); a.IsValid() && !netmon.IsLocal(a) {
		if slices.Contains(had, a) {
			return lateError(fmt.Sprintf("the address %s, on which the node listens (--listen-addr)", a))
		}
		return fmt.Errorf("this machine does not have the address %s, on which the node listened: choose another one with --advertise-addr, or with --listen-addr if the advertised address is not this machine's", a)
	}
	forwarded := s.ListenAddr.Addr().IsUnspecified() && s.DataPathAddr == s.AdvertiseAddr.Addr() // by a router
	if a := s.DataPathAddr; a.IsValid() && !forwarded && !netmon.IsLocal(a) {
		if slices.Contains(had, a) {
			return lateError(fmt.Sprintf("the address %s of the data path (--data-path-addr)", a))
		}
		return fmt.Errorf("this machine does not have the address %s of the data path: choose another one with --data-path-addr", a)
	}
	return nil
}

// An addressRecord corrects this manager's address in the swarm's state. SwarmKit
// records the address with which a manager joined; after a restart with another one,
// workers would still be sent to the old address.
type addressRecord struct {
	*localNode
	known netip.AddrPort // the address that the leader has last accepted from rejoin
}

// run corrects the record while this node is a manager, until ctx ends.
func (a *addressRecord) run(ctx context.Context) {
	tick := wakeup.NewAlignedTicker(movedInterval)
	defer tick.Stop()
	lastLogged := ""
	for {
		_, changed := a.current()
		err := cmp.Or(a.correct(ctx), a.forgetHome(ctx))
		if err != nil && err.Error() != lastLogged && ctx.Err() == nil {
			lastLogged = err.Error()
			a.log.Warn("the managers do not know this manager's new address yet", "error", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-tick.C:
		}
	}
}

// correct reports this manager's address to the leader if the swarm has recorded another one, or probably has. It
// returns an error if no manager accepts the report.
func (a *addressRecord) correct(ctx context.Context) error {
	r, _ := a.current()
	sc := r.snapshot().config
	advertise := sc.AdvertiseAddr
	if !a.IsManager() || sc.offline || !advertise.IsValid() || advertise.Addr().IsUnspecified() {
		return nil
	}
	asking, cancel := context.WithCancel(ctx)
	defer cancel()
	isOther := func(manager string) bool { return manager != sc.former.String() && manager != advertise.String() }
	moveUnreported := sc.former.IsValid() && a.known != advertise
	// leaderPatience applies only if another manager is known. A lone manager has no leader to tell but itself.
	if moveUnreported && slices.ContainsFunc(a.Remotes(), isOther) {
		defer time.AfterFunc(leaderPatience, cancel).Stop()
	}
	at, err := a.recorded(asking)
	switch {
	case err == nil && (at == "" || at == advertise.String()):
		return nil
	case err == nil: // the record is outdated
	case !moveUnreported:
		return nil // no leader answers, but a move is not the cause
	default:
		// The leader cannot reach this manager before it knows the new address.
		at = sc.former.String()
	}
	var errs []error
	// Remotes lacks this manager, which may be the only one.
	for _, manager := range append(a.Remotes(), advertise.String()) {
		if manager == at {
			continue // the former address of this node
		}
		err := a.rejoin(ctx, manager, advertise.String())
		if err == nil {
			a.known = advertise
			a.log.Info("the managers know this manager's new address", "address", advertise, "former", at)
			a.persist(ctx)
			return nil
		}
		errs = append(errs, fmt.Errorf("manager %s: %w", manager, err))
	}
	return errors.Join(errs...)
}

// forgetHome makes a move final once another node is connected, or if no node or guest can be looking for this one.
func (a *addressRecord) forgetHome(ctx context.Context) error {
	r, _ := a.current()
	if st := r.snapshot(); !st.config.Home.IsValid() || !st.ready || st.config.offline {
		return nil
	}
	if !a.state.isWorker() {
		isFinal, _ := onManager(ctx, a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (bool, error) { // false without a leader
			resp, err := ctl.ListNodes(ctx, &swarmapi.ListNodesRequest{})
			if err != nil {
				return false, err
			}
			isConnected := func(n *swarmapi.Node) bool { return n.ID != a.NodeID() && n.Status.State == swarmapi.NodeStatus_READY }
			return slices.ContainsFunc(resp.Nodes, isConnected) || len(resp.Nodes) == 1 && !a.hasGuests(), nil
		})
		if !isFinal {
			return nil
		}
	}
	r.update(func(s *runnerState) { s.config.Home = netip.Addr{} })
	return a.state.save(r.config)
}

// persist writes the corrected address into a snapshot. SwarmKit skips a manager's own new address
// when it replays the log, so each start would correct it again. And behind a long log such a
// correction keeps raft from electing the manager at once.
func (a *addressRecord) persist(ctx context.Context) {
	_, err := onManager(ctx, a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (struct{}, error) {
		return struct{}{}, compact(ctx, ctl, true)
	})
	if err != nil {
		a.log.Debug("cannot write a raft snapshot with the new address: the next start corrects the address again", "error", err)
	}
}

// recorded returns the address of this manager that the managers have on record.
func (a *addressRecord) recorded(ctx context.Context) (string, error) {
	return onManager(ctx, a.localNode, func(ctx context.Context, ctl swarmapi.ControlClient) (string, error) {
		resp, err := ctl.GetNode(ctx, &swarmapi.GetNodeRequest{NodeID: a.NodeID()})
		if err != nil || resp.Node.ManagerStatus == nil {
			return "", err
		}
		return resp.Node.ManagerStatus.Addr, nil
	})
}

// rejoin reports this node's new address through a manager to the leader. SwarmKit
// expects another join request for that (manager/state/raft, Node.Join).
func (a *addressRecord) rejoin(ctx context.Context, manager, advertise string) error {
	cred, err := a.Credentials()
	if err != nil {
		return err
	}
	conn, err := dialManager(manager, &tls.Config{
		Certificates: []tls.Certificate{{Certificate: cred.Chain, PrivateKey: cred.Key}},
		RootCAs:      cred.Roots, ServerName: ca.ManagerRole, MinVersion: tls.VersionTLS12,
	})
	if err != nil {
		return err
	}
	defer conn.Close() //nolint:errcheck // the answer was read
	ctx, cancel := context.WithTimeout(ctx, movedTimeout)
	defer cancel()
	_, err = swarmapi.NewRaftMembershipClient(conn).Join(ctx, &swarmapi.JoinRequest{Addr: advertise})
	return err
}

// dialManager returns a connection to a manager of the swarm. Like SwarmKit's own
// connections it goes by a proxy only if the direct way fails; see managerResolver.
func dialManager(addr string, cfg *tls.Config) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+addr, grpc.WithNoProxy(), grpc.WithTransportCredentials(credentials.NewTLS(cfg)))
}

// otherPeer returns the address of another manager from the node's last run; empty if
// there was none.
func (d *stateDir) otherPeer(self netip.AddrPort) string {
	peers, err := d.peers()
	if err != nil {
		return "" // the start reports the error
	}
	for _, p := range peers {
		if p.Addr != self.String() {
			return p.Addr
		}
	}
	return ""
}

var loopback = netip.AddrFrom4([4]byte{127, 0, 0, 1})

var errNoRoute = errors.New("no route to the manager")

// resume updates the addresses of a member that starts again, as follow does. If the machine has no network yet, or lacks
// the route or the address that the member needs, the member keeps its addresses and is marked offline.
func (s *startConfig) resume(cfg *Config, towards string) error {
	had := s.AdvertiseAddr.Addr()
	s.awaited = ""
	next := *s // follow works on a copy, because an offline node keeps its addresses
	next.offline = false
	noNetwork := had.IsValid() && !netmon.IsLocal(had) && len(netmon.Addrs()) == 0
	if noNetwork && !cfg.AdvertiseAddr.Addr().IsLoopback() {
		s.offline = true
		return nil
	}
	err := next.follow(cfg, towards)
	// Without a default route, defaultAddr returns loopback and no error.
	movedToLoopback := had.IsValid() && !had.IsLoopback() && next.AdvertiseAddr.Addr().IsLoopback()
	if err == nil && movedToLoopback && !cfg.AdvertiseAddr.Addr().IsValid() {
		err = lateError(fmt.Sprintf("the node's address %s, or another one with a default route", had))
	}
	if late, isLate := errors.AsType[lateError](err); isLate || errors.Is(err, errNoRoute) {
		s.offline, s.awaited = true, string(late)
		return nil
	}
	*s = next
	return err
}

// bound returns the configuration with the addresses that the node uses in this run. An offline node
// listens on loopback.
func (s startConfig) bound() startConfig {
	if s.offline {
		s.ListenAddr = netip.AddrPortFrom(loopback, s.ListenAddr.Port())
	}
	return s
}

// Offline reports whether the node started while the machine lacked a network. Its addresses are
// then those of its last run, and [Cluster.Moved] reports when it has others.
func (l *localNode) Offline() bool {
	r, _ := l.current()
	return r.config().offline
}

// AwaitedAddr describes the address or interface that the node waits for, as of the last call of [Cluster.Moved]. It is
// empty if the node does not wait. isNeeded reports whether other nodes or guests connect to this node there.
func (l *localNode) AwaitedAddr() (what string, isNeeded bool) {
	r, _ := l.current()
	awaited := l.awaited.Load()
	if awaited == nil || *awaited == "" || r == nil {
		return "", false
	}
	return *awaited, !l.state.isWorker() && (l.hasGuests() || !l.isOnlyNode())
}

func (l *localNode) hasGuests() bool { return len(l.host.InvitationNames()) > 0 }
