// Package gateway is a manager's side of its guests. A guest is no member of the swarm: each of its
// endpoints is a port of this manager's switch, at the far end of a link (package wire). Nothing here
// trusts a guest.
//
//	registry.go     invitations, guests and leases, as raft has them
//	barrier.go      the registry is current before anything is taken from a guest
//	invitations.go  create, list and remove
//	guests.go       list and remove guests
//	door.go         a stranger's connection becomes a session, or is refused
//	session.go      one connected guest, from its welcome to its end
//	requests.go     its requests
//	renew.go        it changes its invitation
//	endpoints.go    its addresses, names and packets
//	leases.go       raft gives it addresses
//	shares.go       no invitation or guest uses up what others need
//	shortages.go    the manager's status names what is full
//	resets.go       the peers of its TCP connections learn of its end
//	leader.go       guests learn that this manager is cut off
//	allow.go        invitations for single ports
//	rules.go        the rules of its ports
//	views.go        what guests see of a network
//	replace.go      a program takes a service's place
//	instances.go    guests that are instances of sidecar services
//	proxy.go        the ports of replacements and instances
//	direct.go       an instance's packets pass to its guest
//	leaving.go      instances outlive this manager
//	upkeep.go       records follow connections, and what nobody uses is released
//
// An invitation leaves an eighth of the available addresses and guest slots for other invitations. In a /24, the first
// invitation can take 112 of the guests' 128 addresses, and a second one 14 of the remaining 16. The guests of one
// invitation share its addresses in the same way. When an invitation is at its limit, a new guest evicts the
// invitation's guest that has been disconnected longest, and for at least 2 minutes. If addresses are short, the
// evicted guest loses an address. A sidecar can lose its addresses after 10 s, also to another invitation for one of
// its services. If the swarm has too many guests, only an ephemeral guest is evicted, and loses its access. An
// invitation that has no address on the network yet can take one from another invitation's disconnected guest.
package gateway

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/access"
	"github.com/ovnd/ovnd/internal/udp/sendq"
	"github.com/ovnd/ovnd/internal/wakeup"
)

const (
	// storeTimeout limits a write to raft.
	storeTimeout = 5 * time.Second
	// queueBudget limits the packets that wait for all guests' TLS connections, in bytes.
	queueBudget = 64 << 20
)

// A Swarm is the control plane: *cluster.Cluster, which documents the methods.
type Swarm interface {
	NodeID() string
	Addrs() (listen, advertise netip.AddrPort, dataPath netip.Addr)
	AdvertisedName() string
	CheckManager() error
	HasLeader() bool
	FollowStore(ctx context.Context, report func(model.StoreChange))
	Outline() *model.Outline
	CreateRecord(ctx context.Context, name string, data []byte) (version uint64, err error)
	UpdateRecord(ctx context.Context, r model.Record) (version uint64, err error)
	RemoveRecord(ctx context.Context, id string) error
	CreateLease(ctx context.Context, l model.Lease) (model.Lease, error)
	RemoveLease(ctx context.Context, id string) error
}

// Networks are this node's data plane and gossip: *overlay.Membership, which documents the methods.
type Networks interface {
	Acquire(net model.Network) (*directory.Snapshot, error)
	Release(id string)
	AddEndpoint(id string, ep directory.Endpoint) error
	RemoveEndpoint(id, endpointID string) error
	Switch() *dataplane.Switch
	Rules() *access.Enforcer
	Meter(networkID string, addr netip.Addr, owner *flowlog.Owner) *flowlog.Meter
}

// Config describes a Gateway. All fields are required.
type Config struct {
	Swarm    Swarm
	Networks Networks
	Store    *directory.Store
	Hostname string
	// ImagePorts returns the ports that an image exposes, if this node has the image.
	ImagePorts func(image string) []directory.Port
	Events     *model.EventLog
	Log        *slog.Logger
}

// A Gateway serves guests while its node is a manager. It lives as long as the node's membership. All
// methods are safe for concurrent use.
type Gateway struct {
	cfg       Config
	log       *slog.Logger
	registry  *registry
	views     *views
	door      *door
	upkeep    *upkeep
	parking   *parking
	addresses *addressPool
	barrier   barrier
	shortages shortages
	budget    *sendq.Budget
	past      wire.Counters // of sessions that have ended, and of datagrams for none
	started   time.Time

	ctx         context.Context // ends with Run
	stop        context.CancelFunc
	connections sync.WaitGroup // their goroutines
	outdated    chan struct{}  // has an element if the views need a refresh
	registered  chan struct{}  // has an element after a new session
	leaving     atomic.Bool    // since the call of Leave
	noLeader    atomic.Bool    // as of watchLeader's last look

	mu           sync.Mutex
	sessions     map[string]*session     // by guest ID
	replacements map[string]*Replacement // by lease ID
	socket       *wire.Socket            // nil while there is no invitation
	socketErr    error
}

// New returns a gateway that does nothing before Run.
func New(cfg Config) *Gateway {
	g := &Gateway{
		cfg: cfg, log: cfg.Log, registry: newRegistry(), door: newDoor(), budget: sendq.NewBudget(queueBudget),
		started: time.Now(), outdated: make(chan struct{}, 1), registered: make(chan struct{}, 1),
		sessions: make(map[string]*session), replacements: make(map[string]*Replacement),
	}
	g.ctx, g.stop = context.WithCancel(context.Background())
	g.views, g.upkeep = newViews(g), newUpkeep(g)
	g.parking = newParking(g)
	g.addresses = newAddressPool(g)
	g.barrier.writing = make(chan struct{}, 1)
	return g
}

// Run serves until ctx ends. Then it ends all connections. Guests keep their addresses.
func (g *Gateway) Run(ctx context.Context) error {
	changes, unsubscribe := g.cfg.Store.Subscribe() // before any part can build a view
	defer unsubscribe()
	var parts sync.WaitGroup
	parts.Go(func() { g.cfg.Swarm.FollowStore(ctx, g.storeChanged) })
	parts.Go(func() { g.upkeep.run(ctx) })
	parts.Go(func() { g.watchLeader(ctx) })
	parts.Go(func() { g.parking.run(ctx) })
	parts.Go(func() { g.views.wakeSessions(ctx) })
	g.follow(ctx, changes)
	g.mu.Lock()
	g.stop() // no connection or replacement begins after it
	g.mu.Unlock()
	g.endAll(refusal(wire.CodeUnavailable, "manager %s is stopping", g.cfg.Hostname))
	g.connections.Wait()
	parts.Wait()
	g.parking.close()
	g.views.close()
	g.setSocket(false)
	return nil
}

// follow keeps the views current.
func (g *Gateway) follow(ctx context.Context, changes <-chan string) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.outdated:
			g.views.refresh()
		case id := <-changes:
			g.views.update(id)
		}
	}
}

// mayConcernGuests is false for the change of a network that no invitation names. A new outline reads all networks.
func (g *Gateway) mayConcernGuests(change model.StoreChange) bool {
	return change.Network == "" ||
		slices.ContainsFunc(g.registry.allInvitations(), func(inv *invitation) bool { return slices.Contains(inv.Networks, change.Network) })
}

// storeChanged takes news from raft. Access ends here and now, whatever the sessions are busy with.
func (g *Gateway) storeChanged(change model.StoreChange) {
	news := g.registry.apply(change)
	for _, m := range news.events {
		g.cfg.Events.Publish(m)
	}
	if change.Reset && !change.Manager {
		g.endAll(refusal(wire.CodeUnavailable, "node %s is no longer a manager", g.cfg.Hostname))
	}
	if news.all || change.Outline {
		g.views.invalidate()
	}
	if news.all || change.Outline && g.mayConcernGuests(change) {
		wakeup.Signal(g.outdated)
		g.upkeep.wake()
	}
	if news.all {
		for _, s := range g.allSessions() {
			s.checkAccess()
		}
	}
	for _, id := range news.guests {
		if s := g.session(id); s != nil {
			s.checkAccess()
			wakeup.Signal(s.wake)
		}
	}
	if news.all || len(news.guests) > 0 {
		g.parking.changed()
	}
	if change.Removed && len(change.Leases) > 0 {
		g.leaseRemoved(change.Leases[0].ID)
	}
}

func (g *Gateway) session(guestID string) *session {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.sessions[guestID]
}

func (g *Gateway) allSessions() []*session {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Collect(maps.Values(g.sessions))
}

func (g *Gateway) endAll(why *wire.Error) {
	for _, s := range g.allSessions() {
		s.end(why)
	}
	for _, r := range g.allReplacements() {
		r.end(why)
	}
}

// setSocket opens or closes the UDP socket, which has the address and port number of the manager's TCP
// port. It takes only sealed datagrams, so unlike the data port it may be open to everybody.
func (g *Gateway) setSocket(open bool) {
	g.mu.Lock()
	old := g.socket
	if !open {
		g.socket, g.socketErr = nil, nil
	} else if old == nil {
		g.openSocketLocked()
	}
	g.mu.Unlock()
	if !open && old != nil {
		old.Close()
	}
}

func (g *Gateway) openSocketLocked() {
	listen, advertise, _ := g.cfg.Swarm.Addrs()
	socket, err := g.listenUDP(cmp.Or(listen, advertise))
	if err != nil && g.socketErr == nil {
		g.log.Warn("the packets of guests use their TLS connections instead of UDP, which is slower", "error", err)
	}
	g.socket, g.socketErr = socket, err
}

// listenUDP opens a socket that a worker of the switch reads.
func (g *Gateway) listenUDP(addr netip.AddrPort) (*wire.Socket, error) {
	conn, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(addr))
	if err != nil {
		return nil, err
	}
	socket, err := wire.NewSocket(conn, &g.past)
	if err != nil {
		return nil, err
	}
	if err := socket.SetPoller(g.cfg.Networks.Switch()); err != nil {
		socket.Close()
		return nil, err
	}
	return socket, nil
}
