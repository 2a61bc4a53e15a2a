package discovery

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/docker/go-events"
	"github.com/moby/moby/v2/daemon/libnetwork/networkdb"
)

const (
	// closeTimeout limits the leave. NetworkDB gives the announcement 5 s and
	// memberlist 1 s; if a peer answers, it takes about one second.
	closeTimeout = 8 * time.Second
	// exchangeTimeout limits the wait for exchanges with other nodes that are in progress
	// when gossip closes. NetworkDB would wait up to 30 s for an answer that is no
	// longer needed.
	exchangeTimeout = time.Second
	// formerTimeout limits the search for a node to which the end of the last run can
	// be announced. A refusal arrives at once, and longer waits for a dead machine
	// would only delay the start.
	formerTimeout = 5 * time.Second
	// farewellDelay is the time between leaving the networks and leaving gossip: more
	// than one round of gossip. If a node leaves gossip without having left its
	// networks, the others expect it to return; see deleteDelay.
	farewellDelay = 300 * time.Millisecond
	// enterTimeout limits the wait for NetworkDB's own record of a network that is
	// being joined. That takes a lock but no network traffic.
	enterTimeout = 500 * time.Millisecond
	// openAttempts and openInterval are the number of attempts to open a port in use, and
	// the time between them.
	openAttempts = 5
	openInterval = 50 * time.Millisecond
	// crossingWindow is the time after joining a network in which other new nodes may
	// have joined at the same moment; see [gossip.repeatForNewcomers].
	crossingWindow = 5 * time.Second
	// maxRepeats limits the endpoints of a network that a node repeats for each new
	// node. At some 35 records a second that takes two seconds.
	maxRepeats = 64
)

// resyncDelays are the delays after which a node that has joined the others exchanges
// its networks with each of them again. A node that did not know it yet when it joined
// its networks has missed that.
var resyncDelays = [...]time.Duration{time.Second, 3 * time.Second}

// resyncTimeout limits such an exchange.
const resyncTimeout = time.Second

// gossip is a running NetworkDB with everything that this node has announced in it.
// Only Run's goroutine uses it, except for answered and db, which has its own locks.
type gossip struct {
	db     *networkdb.NetworkDB
	self   string // gossip name
	log    *slog.Logger
	keys   []Key // the keyring, primary first
	events *events.Channel
	cancel func() // ends the watch and the attempts to join

	// answered is set when a node has answered this node's own join request. Until then
	// the nodes in gossip may be gone: nodes that have not noticed yet that the last
	// run was killed still send their gossip to this one.
	answered atomic.Bool
	networks map[string]*membership // joined, by ID
	joining  sync.WaitGroup         // calls of JoinNetwork and similar calls in progress
}

// A membership is this node's participation in the gossip of one network.
type membership struct {
	joined   time.Time
	alone    bool // no other node was in gossip at the time of joining, or has joined since
	synced   atomic.Bool
	entries  map[string]entry // published entries, by endpoint ID
	nodes    []string         // gossip names on the network at the last tick
	repeatAt []time.Time      // when to repeat the entries
	newcomer bool             // the first exchange with the other nodes has not ended yet
	queued   int              // bytes of records that were changed; see [loop.noteQueued]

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
func openDB(cfg *Config, conf *networkdb.Config) (*networkdb.NetworkDB, error) {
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

func openOnce(cfg *Config, conf *networkdb.Config) (*networkdb.NetworkDB, error) {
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
	if err := setTransport(conf, t); err != nil {
		return nil, errors.Join(err, t.Shutdown())
	}
	db, err := networkdb.New(conf)
	if err != nil {
		return nil, errors.Join(err, t.Shutdown())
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
		return fmt.Errorf("gossip cannot listen at %s, which is not an address of this machine: correct --listen-addr or --advertise-addr: %w", ap.Addr(), err)
	}
	return fmt.Errorf("gossip cannot listen on %s port %d at %s: %w", proto, ap.Port(), ap.Addr(), err)
}

func portTaken(proto, addr string, port int, err error) error {
	remedy := "stop that process (dockerd, another ovnd?) or choose another address for this node with --advertise-addr and --listen-addr"
	if takenEverywhere(port) {
		remedy = "stop that process, because it has the port at all addresses. If it is dockerd in swarm mode, this frees the port: docker swarm leave"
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

// joinNetwork joins a network. The exchange of entries with its nodes runs in the
// background, because it takes as long as the slowest node. The result is nil if the
// network could not be joined.
func (g *gossip) joinNetwork(id string) *membership {
	m := &membership{
		joined:    time.Now(),
		alone:     !g.clustered(),
		entries:   make(map[string]entry),
		contested: make(map[string]struct{}),
	}
	g.joining.Go(func() {
		// This fails if an earlier, slow call has joined the network after all.
		if err := g.db.JoinNetwork(id); err != nil {
			g.log.Debug("network not joined", "network", id, "error", err)
		}
		m.synced.Store(true)
	})

	// Entries can be created once NetworkDB lists this node on the network.
	for deadline := time.Now().Add(enterTimeout); !slices.Contains(g.nodesOf(id), g.self); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			g.log.Warn("gossip is slow to join a network", "network", id)
			return nil
		}
	}
	m.nodes = g.nodesOf(id)
	if len(m.nodes) > 1 {
		m.newcomer, m.repeatAt = true, afterResyncs(m.joined)
	}
	g.networks[id] = m
	return m
}

// afterResyncs returns the times at which a node that joined the others at begin has
// exchanged its networks with them again.
func afterResyncs(begin time.Time) (at []time.Time) {
	begin = begin.Add(resyncTimeout)
	for _, pause := range resyncDelays {
		begin = begin.Add(pause)
		at = append(at, begin)
	}
	return at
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

// repeatForNewcomers repairs missed entries after a node has joined a network.
// NetworkDB sends an entry four times, 200 ms apart, to the nodes that it knows on the
// network, and these accept it only if they know its owner. In a large cluster or on a
// busy machine it takes longer until all know the new node. Until then no node accepts
// its entries, and nodes that do not know it refuse to exchange entries with it.
// NetworkDB repairs that at its next bulk sync, up to a minute later.
//
// So a node that sees a new one on a network repeats its own entries, at once and after
// each resync of the new node. It does not if it has many entries and has been on the
// network for a while.
//
// The new node does the same, and also after its first exchange. By then its clock in
// NetworkDB is later than those of the others. Entries from before count as outdated if
// an earlier run of this node has announced the same ones, and the others have not seen
// it leave: it lost its address, and they keep its entries for half an hour in case it
// returns.
func (g *gossip) repeatForNewcomers() {
	now := time.Now()
	for id, m := range g.networks {
		nodes := g.nodesOf(id)
		turnedUp := slices.ContainsFunc(nodes, func(n string) bool { return !slices.Contains(m.nodes, n) })
		m.nodes = nodes
		if turnedUp && !g.answered.Load() {
			m.alone = false // it joined us, and has asked for the exchange
		}
		if turnedUp && (len(m.entries) <= maxRepeats || now.Sub(m.joined) <= crossingWindow) {
			m.repeatAt = append([]time.Time{now}, afterResyncs(now)...)
		}
		if m.newcomer && m.synced.Load() {
			m.newcomer = false
			m.repeatAt = append([]time.Time{now}, m.repeatAt...)
		}
		if len(m.repeatAt) > 0 && !m.repeatAt[0].After(now) {
			m.repeatAt = m.repeatAt[1:]
			g.repeatAll(id, m)
		}
	}
}

// rejoin leaves the networks that were joined while no other node was in gossip. The
// next apply joins them again, and exchanges entries this time. In between no other
// node can have known this one's entries.
func (g *gossip) rejoin() {
	for id, m := range maps.Clone(g.networks) {
		if m.alone {
			g.leave(id)
		}
	}
}

// join tries to reach nodes, which are addresses or host names, one after the other. It
// returns an error if none answers, and blocks for up to 10 s for each that is silent.
func (g *gossip) join(nodes []string, port uint16) error {
	addrs := make([]string, len(nodes))
	for i, n := range nodes {
		addrs[i] = net.JoinHostPort(n, strconv.Itoa(int(port)))
	}
	err := g.db.Join(addrs)
	if err == nil {
		g.answered.Store(true)
	}
	return err
}

// leaveForFormer announces the leave of an earlier run of this node that was killed.
// Otherwise the others consider that run alive until it has missed enough pings, and
// would tell this run about it. If NetworkDB sees two nodes at one address, it takes
// the one it heard of last for the new one. So leaveForFormer joins under the earlier
// name for about a second to announce the leave.
func leaveForFormer(cfg *Config, former string, keys []Key, nodes []string) {
	if len(nodes) == 0 {
		return // no other node is known
	}
	g, err := startGossip(cfg, former, keys)
	if err != nil {
		cfg.Log.Debug("leave of the last run not announced", "error", err)
		return
	}
	// Ask all at once, because dead nodes would delay the others. Connections that
	// still wait for an answer end after 10 s, memberlist's time limit for TCP.
	answers := make(chan bool, len(nodes))
	for _, n := range nodes {
		go func() { answers <- g.join([]string{n}, cfg.Port) == nil }()
	}
	timeout := time.After(formerTimeout)
	for range nodes {
		select {
		case reached := <-answers:
			if !reached {
				continue
			}
		case <-timeout:
		}
		break
	}
	g.close()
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
			time.Sleep(farewellDelay)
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
