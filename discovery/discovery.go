package discovery

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/time/rate"

	"github.com/ovnd/ovnd/discovery/link"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// DefaultPort is the port of gossip, TCP and UDP, as in Docker. All nodes of a swarm
// use the same port.
const DefaultPort = 7946

// Config configures a Discovery.
type Config struct {
	// Seal and FlowLog are announced to the other nodes.
	FlowLog       bool
	Seal          directory.SealMode
	Hostname      string     // announced to the other nodes
	BindAddr      netip.Addr // to listen on; unspecified: all addresses of the machine; zero behind NAT: none
	AdvertiseAddr netip.Addr // at which the other nodes reach this one; behind NAT: its encap.NodeAddr
	Port          uint16     // 0: DefaultPort
	VTEP          netip.Addr // underlay address of this node's data path; zero: AdvertiseAddr

	// StateDir is an existing directory that only the user can read. It holds the
	// gossip keys and the last known endpoints and nodes.
	StateDir string

	// Link connects this node with nodes behind NAT. nil: there are none.
	Link Link
	// Detours says that Link reaches nodes with real addresses too, if their port is blocked.
	Detours bool

	Store *directory.Store // receives the snapshots
	Log   *slog.Logger     // nil: slog.Default()

	listen func(*Config) (memberlist.NodeAwareTransport, error) // nil: sockets; set by tests

	detours    *detours                    // set by New; nil: none
	tableTime  uint64                      // the content of tableTimeFile; only the loop uses it
	roundTrips *roundTrips                 // set by New
	linkStack  *atomic.Pointer[link.Stack] // set by New; nil while gossip does not run
}

// Sessions report what other nodes have proven in handshakes. The methods get a node's ID in the swarm. They are called
// often and under a lock, and must not call Discovery.
type Sessions interface {
	// Alive reports whether the node has authenticated itself recently. Its endpoints on encrypted networks then stay, even
	// if gossip reports that it has left.
	Alive(nodeID string) bool
	// Verified returns the keys that the node has proven. No other record key is then valid for its endpoints.
	Verified(nodeID string) (static, record [32]byte, ok bool)
	// IsManager reports whether the node has proven that it is a manager. Only a manager can take over a guest's address.
	IsManager(nodeID string) bool
}

// Discovery takes part in the gossip of a swarm and publishes a snapshot of each
// network that its node has joined. All methods are safe for concurrent use. No method
// waits for another node: Run announces the changes later.
type Discovery struct {
	cfg     Config
	wake    chan struct{} // has an element if Run has work to do
	joinNow chan struct{} // has an element if there are new nodes to join

	nodeLeft chan struct{} // has an element if a node has left gossip, which may be the last manager

	// unconfirmedFor is how long remembered endpoints stay without a confirmation by
	// gossip, while the records of some node on their network are missing.
	unconfirmedFor time.Duration
	saveGap        time.Duration // minSaveInterval, except in tests

	bad    atomic.Uint64  // records refused
	badLog rate.Sometimes // logs one of them

	mu         sync.Mutex
	name       string        // gossip name
	firstRun   bool          // no other node has entries of an earlier run or name of this one
	keys       []Key         // the keyring, primary first; empty: none yet
	keysSaved  chan struct{} // closed when keysFile has them; nil: they have not changed
	managers   []string      // gossip addresses or host names
	networks   map[string]*network
	silentFor  time.Duration  // silentTimeout, except in tests
	drainFor   time.Duration  // drainTimeout, except in tests
	conflicts  map[string]int // by network, addresses with more than one claim
	version    uint64         // of the last snapshot published
	saved      savedPeers     // of the last run; a network's part is removed when the network is joined
	dirtyPeers bool           // peersFile is out of date
	status     Status         // as of Run's last tick
	news       chan struct{}  // closed and replaced when a node has applied a snapshot
	trust      trust
	revoked    revocations
	services   services

	unsignedLog, conflictLog rate.Sometimes // any member can cause these messages as often as it likes
}

// Status is the state of gossip that `ovnd status` shows.
type Status struct {
	Name    string // this node's gossip name, new with each start
	Running bool   // there are keys, and gossip listens
	Nodes   []Node // in gossip, this one included, sorted by name

	BadRecords uint64 // records of other nodes that were refused
	Unproven   int    // records on encrypted networks without a valid signature: they give no endpoints
	Conflicts  int    // endpoints that are left out because another one has their address or ID
	Remembered int    // endpoints known from the last run alone
}

// A Node is a member of the gossip cluster.
type Node struct {
	Name   string // gossip name, 12 characters
	Addr   netip.Addr
	Legacy bool // it is Docker's
}

// New returns a Discovery with the keys and endpoints of its last run, if there was
// one. Run starts it. New returns an error if the address or port cannot be used.
func New(cfg Config, sessions Sessions) (*Discovery, error) {
	if !cfg.AdvertiseAddr.IsValid() || cfg.AdvertiseAddr.IsUnspecified() {
		return nil, errors.New("gossip needs the address at which other nodes reach this one: give it with --advertise-addr")
	}
	if encap.IsNodeAddr(cfg.AdvertiseAddr) && cfg.Link == nil {
		return nil, errors.New("gossip of a node behind NAT needs a link")
	}
	if cfg.Detours {
		cfg.detours = new(detours)
	}
	if !cfg.BindAddr.IsValid() {
		cfg.BindAddr = cfg.AdvertiseAddr
	}
	if cfg.Port == 0 {
		cfg.Port = DefaultPort
	}
	if !cfg.VTEP.IsValid() {
		cfg.VTEP = cfg.AdvertiseAddr
	}
	if cfg.Log == nil {
		cfg.Log = slog.Default()
	}
	cfg.AdvertiseAddr, cfg.VTEP = cfg.AdvertiseAddr.Unmap(), cfg.VTEP.Unmap()
	cfg.roundTrips, cfg.linkStack = new(roundTrips), new(atomic.Pointer[link.Stack])
	if encap.IsNodeAddr(cfg.BindAddr) {
		cfg.listen = openNoSockets
	} else if err := checkPort(cfg.BindAddr, cfg.Port); err != nil {
		return nil, err
	}
	routeLogs(cfg.Log)

	d := &Discovery{
		cfg:            cfg,
		wake:           make(chan struct{}, 1),
		joinNow:        make(chan struct{}, 1),
		nodeLeft:       make(chan struct{}, 1),
		unconfirmedFor: 30 * time.Second,
		saveGap:        minSaveInterval,
		silentFor:      silentTimeout,
		drainFor:       drainTimeout,
		name:           directory.NewName(),
		networks:       make(map[string]*network),
		conflicts:      make(map[string]int),
		news:           make(chan struct{}),
		services:       newServices(),
		badLog:         rate.Sometimes{Interval: logInterval},
		unsignedLog:    rate.Sometimes{Interval: logInterval},
		conflictLog:    rate.Sometimes{Interval: logInterval},
		trust:          trust{sessions: sessions, now: time.Now},
	}
	d.trust.removed = d.revoked.has
	d.trust.sequence = d.firstSequence()
	_ = load(d.path(tableTimeFile), &d.cfg.tableTime) // the clock remains
	d.restoreLocked()
	return d, nil
}

// restoreLocked reads the files of the last run. If a file cannot be read, restore only logs
// that: the managers and gossip will provide its content again.
func (d *Discovery) restoreLocked() {
	var keys []Key
	if err := load(d.path(keysFile), &keys); err != nil {
		d.cfg.Log.Warn("cannot load the gossip keys of the last run", "error", err)
	} else if len(keys) > 0 {
		if d.keys, err = gossipKeys(keys); err != nil {
			d.cfg.Log.Warn("cannot load the gossip keys of the last run", "error", err)
		}
	}
	d.firstRun = len(keys) == 0
	if err := load(d.path(peersFile), &d.saved); err != nil {
		d.cfg.Log.Warn("cannot load the endpoints of the last run", "error", err)
		d.saved = savedPeers{}
	}
	d.restoreRevocationsLocked()
}

func (d *Discovery) path(file string) string { return filepath.Join(d.cfg.StateDir, file) }

// Name returns the gossip name of this node: the 12 characters that Docker prints
// under Peers, and the NodeID of this node's endpoints in snapshots. It may change
// while Run runs.
func (d *Discovery) Name() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.name
}

// rename gives this node another gossip name.
func (d *Discovery) rename(name string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.name, d.firstRun = name, false
	for _, n := range d.networks {
		n.rename(name)
		d.publishLocked(n)
	}
}

// SetKeys sets the swarm's keys. It ignores keys of other subsystems. The first call
// starts gossip. Later calls rotate the keyring: new keys are added, the second oldest
// becomes the primary key, and missing ones are removed. It returns an error if gossip
// cannot use the keys. It saves them for the next start in the background, because that can take
// half a minute on a busy disk, and only logs a failure.
func (d *Discovery) SetKeys(keys []Key) error {
	ring, err := gossipKeys(keys)
	if err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if !equalKeys(d.keys, ring) {
		d.keys = ring
		wakeup.Signal(d.wake)
		d.saveKeysLocked()
	}
	return nil
}

// Join sets the managers of the swarm, by address or host name. It ignores a port,
// because gossip uses the same port everywhere. Run tries to reach one of them, and
// again whenever it has lost all of them.
func (d *Discovery) Join(managers []string) {
	var hosts []string
	for _, m := range managers {
		host, _, err := net.SplitHostPort(m)
		if err != nil {
			host = m
		}
		own := host == d.cfg.AdvertiseAddr.String() || host == d.cfg.BindAddr.String()
		if host != "" && !own && !slices.Contains(hosts, host) {
			hosts = append(hosts, host)
		}
	}
	slices.Sort(hosts)

	d.mu.Lock()
	defer d.mu.Unlock()
	if slices.Equal(hosts, d.managers) {
		return
	}
	d.managers = hosts
	wakeup.Signal(d.joinNow)
}

// JoinNetwork joins a network. Its snapshot appears in the store with the endpoints of
// the last run, and gossip completes it. A network has to be joined before its first
// endpoint is added. Joining it again replaces its configuration and keeps its
// endpoints. JoinNetwork returns an error for a network that this node does not
// support.
func (d *Discovery) JoinNetwork(cfg NetworkConfig) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, err := newNetwork(cfg, self{name: d.name, vtep: d.cfg.VTEP, trust: &d.trust})
	if err != nil {
		return err
	}
	if old, ok := d.networks[cfg.ID]; ok {
		n.local, n.entries, n.remote, n.members, n.acks = old.local, old.entries, old.remote, old.members, old.acks
		n.ownership, n.departedNodes, n.caughtUp, n.learningUntil = old.ownership, old.departedNodes, old.caughtUp, old.learningUntil
		n.groups, n.removedNodes, n.remembers, n.lostEndpoints = old.groups, old.removedNodes, old.remembers, old.lostEndpoints
	} else {
		n.learningUntil = time.Now().Add(learningTimeout)
		n.remembers = len(d.saved.Identities[cfg.ID])+len(d.saved.Networks[cfg.ID]) > 0
		n.rememberIdentities(d.saved.Identities[cfg.ID])
		for id, ep := range d.saved.Networks[cfg.ID] {
			n.remember(id, ep.Peer, ep.Endpoint)
		}
		delete(d.saved.Networks, cfg.ID)
		delete(d.saved.Identities, cfg.ID)
	}
	d.networks[cfg.ID] = n
	n.published = *d.services.names(map[string]*network{cfg.ID: n})[cfg.ID]
	d.publishLocked(n)
	wakeup.Signal(d.wake)
	return nil
}

// LeaveNetwork leaves a network and removes its snapshot from the store. Its endpoints
// have to be removed before. It does nothing if the network was not joined.
func (d *Discovery) LeaveNetwork(id string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if _, ok := d.networks[id]; !ok {
		return
	}
	delete(d.networks, id)
	delete(d.conflicts, id)
	d.dirtyPeers = true
	d.cfg.Store.Remove(id)
	wakeup.Signal(d.wake)
}

// AddEndpoint announces an endpoint of this node, or its changes. It is in the
// snapshot when AddEndpoint returns. VTEP and NodeID are set to this node's. If ep has
// no MAC, AddEndpoint derives one from ep's IP address.
//
// AddEndpoint fails if another endpoint of this node has the address. But if that endpoint has
// a [directory.YieldingID], the new one replaces it.
func (d *Discovery) AddEndpoint(networkID string, ep directory.Endpoint) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, ok := d.networks[networkID]
	if !ok {
		return fmt.Errorf("endpoint %s: this node has not joined network %s", ep.ID, networkID)
	}
	if err := n.add(ep); err != nil {
		return err
	}
	d.publishLocked(n)
	wakeup.Signal(d.wake)
	return nil
}

// RemoveEndpoint withdraws an endpoint of this node. It is out of the snapshot when
// RemoveEndpoint returns.
func (d *Discovery) RemoveEndpoint(networkID, endpointID string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, ok := d.networks[networkID]
	if !ok || !n.remove(endpointID) {
		return fmt.Errorf("endpoint %s on network %s does not belong to this node", endpointID, networkID)
	}
	d.publishLocked(n)
	wakeup.Signal(d.wake)
	return nil
}

// Status returns the state of gossip. The nodes are as of the last tick.
func (d *Discovery) Status() Status {
	d.mu.Lock()
	defer d.mu.Unlock()
	s := d.status
	s.Name = d.name
	s.Nodes = slices.Clone(s.Nodes)
	s.BadRecords = d.bad.Load()
	for id, n := range d.networks {
		s.Conflicts += d.conflicts[id]
		s.Unproven += n.unsigned
		s.Remembered += n.unconfirmed()
	}
	return s
}

// publishLocked makes and publishes the next snapshot of a network.
func (d *Discovery) publishLocked(n *network) {
	d.version++
	snap, conflicts := n.snapshot(d.version)
	if conflicts > 0 && conflicts != d.conflicts[n.cfg.ID] && conflicts > n.moves() {
		d.conflictLog.Do(func() {
			d.cfg.Log.Warn("several endpoints claim the same address: using one of them", "network", n.cfg.Name, "addresses", conflicts)
		})
	}
	d.conflicts[n.cfg.ID] = conflicts
	n.noteUnsigned(time.Now())
	n.acks.note(snap.Version, n.builder.Disabled(), d.name)
	d.cfg.Store.Publish(snap)
}

// wanted returns the intended content of NetworkDB, by network ID and key. This node's
// own record has its gossip name as key; revocations and services are on swarmNetwork.
func (d *Discovery) wanted() (keys []Key, entries map[string]map[string]entry) {
	d.mu.Lock()
	defer d.mu.Unlock()
	entries = make(map[string]map[string]entry, len(d.networks)+1)
	entries[swarmNetwork] = d.revocationEntriesLocked()
	d.serviceEntriesLocked(entries[swarmNetwork])
	for id, n := range d.networks {
		m := maps.Clone(n.entries)
		for ep, e := range n.entries {
			for i, part := range e.parts {
				m[partKey(ep, i)] = entry{part: part}
			}
		}
		// This cannot fail: the record has no text.
		if applied, err := n.marshalApplied(); err == nil {
			m[d.name] = entry{applied: applied, identity: n.identityEntry()}
		}
		entries[id] = m
	}
	return d.keys, entries
}
