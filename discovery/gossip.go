package discovery

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/docker/go-events"
	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"

	"github.com/ovnd/ovnd/discovery/internal/netdb"
)

const (
	// closeTimeout limits the leave. NetworkDB gives the announcement 5 s and
	// memberlist 1 s; if a peer answers, it takes a fraction of a second.
	closeTimeout = 8 * time.Second
	// exchangeTimeout limits the wait for exchanges with other nodes that are in progress
	// when gossip closes. NetworkDB would wait up to 30 s for an answer that is no
	// longer needed.
	exchangeTimeout = time.Second
	// formerTimeout limits the search for a node to which the end of the last run can
	// be announced. A refusal arrives at once, and longer waits for a dead machine
	// would only delay the start.
	formerTimeout = 5 * time.Second
	// leaveDelay is the time between leaving the networks and leaving gossip: more
	// than one round of gossip. If a node leaves gossip without having left its
	// networks, the others expect it to return; see deleteDelay.
	leaveDelay = 300 * time.Millisecond
	// openAttempts and openInterval are the number of attempts to open a port in use, and
	// the time between them.
	openAttempts = 5
	openInterval = 50 * time.Millisecond
)

// gossip is a running NetworkDB with everything that this node has announced in it.
// Only Run's goroutine uses it, except for answered and db, which has its own locks.
type gossip struct {
	db     *netdb.DB
	self   string // gossip name
	log    *slog.Logger
	keys   []Key // the keyring, primary first
	events *events.Channel
	cancel func() // ends the watch and the attempts to join

	firstRun bool // see Discovery

	// answered is set when a node has answered this node's own join request. Until then
	// the nodes in gossip may be gone: nodes that have not noticed yet that the last
	// run was killed still send their gossip to this one.
	answered atomic.Bool
	networks map[string]*membership // joined, by ID
	joining  sync.WaitGroup         // attempts to join in progress
}

// A membership is this node's participation in the gossip of one network.
type membership struct {
	joined   time.Time
	alone    bool             // this node had not joined the others at the time, and has not since
	synced   bool             // the first sync had ended at the last tick
	entries  map[string]entry // published entries, by endpoint ID
	nodes    []string         // gossip names on the network at the last tick
	repeatAt []time.Time      // when to repeat the entries
	newcomer bool             // other nodes were on the network first
	fresh    bool             // they were known at the time of joining, and have no older entries of this node
	queued   int              // bytes of records that were changed; see [loop.noteQueued]

	missingRecords missingRecords

	leaveAt   time.Time           // when to leave, after the release of its endpoints; zero: the node stays
	contested map[string]struct{} // entries that another node has changed, by endpoint ID
}

// startGossip opens the sockets and starts NetworkDB under a gossip name.
func startGossip(cfg *Config, name string, keys []Key) (*gossip, error) {
	conf := networkdb.DefaultConfig()
	conf.NodeID = name
	conf.Hostname = cfg.Hostname
	conf.BindAddr = cfg.BindAddr.String()
	conf.AdvertiseAddr = cfg.AdvertiseAddr.String()
	conf.BindPort = int(cfg.Port)
	for _, k := range keys {
		conf.Keys = append(conf.Keys, bytes.Clone(k.Key))
	}
	db, err := openDB(cfg, conf)
	if err != nil {
		return nil, err
	}
	g := &gossip{db: db, self: name, log: cfg.Log, keys: keys, networks: make(map[string]*membership)}
	g.events, g.cancel = db.Watch("", "")
	return g, nil
}

// openDB starts NetworkDB. It retries if a port is in use: sockets that this process
// has just closed stay open for a moment if the process was starting another one, which
// has them until it calls execve.
func openDB(cfg *Config, conf *networkdb.Config) (*netdb.DB, error) {
	for attempt := 1; ; attempt++ {
		db, err := openOnce(cfg, conf)
		// NetworkDB and memberlist return errors as text, without wrapping.
		inUse := err != nil && strings.Contains(err.Error(), syscall.EADDRINUSE.Error())
		switch {
		case err == nil:
			return db, nil
		case !inUse:
			return nil, fmt.Errorf("start gossip on %s port %d: %w", conf.BindAddr, conf.BindPort, err)
		case attempt == openAttempts:
			return nil, portTaken("TCP or UDP", conf.BindAddr, conf.BindPort, err)
		}
		time.Sleep(openInterval)
	}
}

func openOnce(cfg *Config, conf *networkdb.Config) (*netdb.DB, error) {
	open := cfg.listen
	if open == nil {
		open = listen
	}
	base, err := open(cfg)
	if err != nil {
		return nil, err
	}
	linked, err := openLink(cfg)
	if err != nil {
		return nil, errors.Join(err, base.Shutdown())
	}
	t := limitStreams(base, linked, cfg.Log)
	t.roundTrips = cfg.roundTrips
	db, err := netdb.Open(netdb.Config{
		NetworkDB: conf, Transport: t, Tables: tableNames(), TableTime: cfg.tableTime, RoundTrip: cfg.roundTrips.set, Log: cfg.Log,
	})
	if err != nil {
		return nil, err
	}
	t.limits.setMembers(func(a netip.Addr) bool {
		return slices.ContainsFunc(db.ClusterPeers(), func(p networkdb.PeerInfo) bool { return p.IP == a })
	})
	return db, nil
}

// checkPort returns an error if gossip cannot listen on TCP and UDP at addr.
func checkPort(addr netip.Addr, port uint16) error {
	ap := netip.AddrPortFrom(addr, port)
	tcp, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(ap))
	if err != nil {
		return portError("TCP", ap, err)
	}
	tcp.Close()
	udp, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(ap))
	if err != nil {
		return portError("UDP", ap, err)
	}
	udp.Close()
	return nil
}

func portError(proto string, ap netip.AddrPort, err error) error {
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return portTaken(proto, ap.Addr().String(), int(ap.Port()), err)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return fmt.Errorf("gossip cannot listen on %s, which is not an address of this machine: correct --listen-addr or --advertise-addr: %w", ap.Addr(), err)
	}
	return fmt.Errorf("gossip cannot listen on %s port %d at %s: %w", proto, ap.Port(), ap.Addr(), err)
}

func portTaken(proto, addr string, port int, err error) error {
	remedy := "stop that process (dockerd, another ovnd?) or choose another address for this node with --advertise-addr and --listen-addr"
	if takenEverywhere(port) {
		remedy = "stop that process, because it listens on this port at all addresses. If it is dockerd in swarm mode, this frees the port: docker swarm leave"
	}
	return fmt.Errorf("gossip cannot listen on %s port %d at %s, which another process uses: %s: %w", proto, port, addr, remedy, err)
}

// takenEverywhere reports whether a process listens on a port at all addresses of the machine.
func takenEverywhere(port int) bool {
	const unlikely = "127.255.255.254" // nobody chooses it
	at := net.JoinHostPort(unlikely, strconv.Itoa(port))
	tcp, err := net.Listen("tcp", at)
	if err == nil {
		_ = tcp.Close()
		var udp net.PacketConn
		if udp, err = net.ListenPacket("udp", at); err == nil {
			_ = udp.Close()
		}
	}
	return errors.Is(err, syscall.EADDRINUSE)
}

// setKeys rotates the keyring.
func (g *gossip) setKeys(ring []Key) {
	if equalKeys(g.keys, ring) {
		return
	}
	rotate(g.db, g.keys, ring)
	g.keys = ring
	g.log.Info("gossip keys rotated", "primary", ring[0].Tag, "keys", len(ring))
}

// clustered reports whether another node is in gossip.
func (g *gossip) clustered() bool { return len(g.db.ClusterPeers()) > 1 }

// apply makes the content of NetworkDB equal to want, by network ID and key. ok is
// false if a change failed; then call it again.
func (g *gossip) apply(want map[string]map[string]entry) (ok bool) {
	ok = true
	for id, m := range g.networks {
		if _, wanted := want[id]; !wanted {
			ok = g.leaveReleased(id, m) && ok
		}
	}
	for id, entries := range want {
		m := g.networks[id]
		if m == nil {
			m = g.joinNetwork(id)
		} else {
			m.leaveAt = time.Time{}
		}
		ok = m != nil && g.publish(id, m, entries) && ok
	}
	return ok
}

// joinNetwork joins a network. The first sync with its nodes runs in the background. The result is
// nil if the network could not be joined.
func (g *gossip) joinNetwork(id string) *membership {
	if err := g.db.JoinNetwork(id); err != nil {
		g.log.Warn("cannot join the gossip of a network", "network", id, "error", err)
		return nil
	}
	m := &membership{
		joined:    time.Now(),
		alone:     !g.answered.Load(),
		entries:   make(map[string]entry),
		nodes:     g.nodesOf(id),
		contested: make(map[string]struct{}),
	}
	m.newcomer = len(m.nodes) > 1
	m.fresh = m.newcomer && g.firstRun
	legacy := g.db.LegacyNodes()
	if slices.ContainsFunc(m.nodes, func(name string) bool { return legacy[name] }) {
		m.repeatAt = afterResyncs(m.joined)
	}
	g.networks[id] = m
	return m
}

// leave leaves a network and withdraws this node's entries there.
func (g *gossip) leave(id string) {
	if err := g.db.LeaveNetwork(id); err != nil {
		g.log.Warn("cannot leave the gossip of a network", "network", id, "error", err)
	}
	delete(g.networks, id)
}

// nodesOf returns the gossip names of the nodes on a network.
func (g *gossip) nodesOf(id string) []string {
	peers := g.db.Peers(id)
	names := make([]string, len(peers))
	for i, p := range peers {
		names[i] = p.Name
	}
	return names
}

// members returns the nodes on a network, by gossip address.
func (g *gossip) members(id string) map[netip.Addr]string {
	peers := g.db.Peers(id)
	m := make(map[netip.Addr]string, len(peers))
	for _, p := range peers {
		if p.IP.IsValid() {
			m[p.IP] = p.Name
		}
	}
	return m
}

// join tries to reach nodes, which are addresses or host names, all at once. It returns when
// the first one has answered, and an error if none does in time. The attempts go on for up to 10 s.
func (g *gossip) join(nodes []string, port uint16, timeout time.Duration) error {
	addrs := make([]string, len(nodes))
	for i, n := range nodes {
		addrs[i] = net.JoinHostPort(n, strconv.Itoa(int(port)))
	}
	result := make(chan error, 1)
	go func() {
		err := g.db.Join(addrs)
		if err == nil {
			g.answered.Store(true)
		}
		result <- err
	}()
	select {
	case err := <-result:
		return err
	case <-time.After(timeout):
		return os.ErrDeadlineExceeded
	}
}

// leaveForFormer announces the leave of an earlier run of this node that was killed.
// Otherwise the others consider that run alive until it has missed enough pings, and
// would tell this run about it. If NetworkDB sees two nodes at one address, it takes
// the one it heard of last for the new one. So leaveForFormer joins under the earlier
// name for a moment to announce the leave.
func leaveForFormer(cfg *Config, former string, keys []Key, nodes []string) {
	if len(nodes) == 0 {
		return // no other node is known
	}
	g, err := startGossip(cfg, former, keys)
	if err != nil {
		cfg.Log.Debug("cannot announce in gossip that the last run of this node has ended", "error", err)
		return
	}
	hasJoined := g.join(nodes, cfg.Port, formerTimeout) == nil
	if g.close(); hasJoined {
		time.Sleep(leaveDelay) // the others have to pass the leave on before they hear of this run
	}
}

// close leaves the networks, which withdraws this node's entries, and then gossip. It
// returns within closeTimeout plus exchangeTimeout, whatever the others do, and reports
// whether the leave was announced. Calls that still wait for other nodes end within
// NetworkDB's own time limits.
func (g *gossip) close() bool {
	g.cancel()
	done := make(chan struct{})
	go func() {
		defer close(done)
		for id := range g.networks {
			if err := g.db.LeaveNetwork(id); err != nil {
				g.log.Debug("cannot leave the gossip of a network", "network", id, "error", err)
			}
		}
		if len(g.networks) > 0 && g.clustered() {
			time.Sleep(leaveDelay)
		}
		g.db.Close()
	}()
	select {
	case <-done:
		g.awaitJoining()
		return true
	case <-time.After(closeTimeout):
		g.log.Warn("gossip is slow to close", "after", closeTimeout)
		return false
	}
}

// awaitJoining waits up to exchangeTimeout for exchanges with other nodes to end.
func (g *gossip) awaitJoining() {
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		g.joining.Wait()
	}()
	select {
	case <-ended:
	case <-time.After(exchangeTimeout):
	}
}
