package dataplane

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/dataplane/sched"
	"github.com/ovnd/ovnd/dataplane/udp"
	"github.com/ovnd/ovnd/dataplane/uring"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/flow/flowfile"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/fault"
	"github.com/ovnd/ovnd/internal/udp/sendq"
)

// Config tunes a Switch. It needs Underlay or NoUnderlay.
type Config struct {
	// Underlay is the local address and UDP port to listen on. A node that roams sets VTEP and
	// PeerPort, and may then use the wildcard [::], which serves both address families, and
	// port 0. [Switch.UnderlayAddr] returns what was bound.
	Underlay netip.AddrPort
	// NoUnderlay opens no sockets. The switch then knows no other VTEPs, and reaches other
	// machines only via uplinks (see [StackPortConfig]), which have to do the encrypting.
	NoUnderlay bool
	// PeerPort is the data port of the other VTEPs. 0: that of Underlay.
	PeerPort uint16
	// VTEP is the address to which others send, if a router forwards it. Zero: that of Underlay.
	VTEP netip.Addr
	// SeparateVTEP says that gossip knows this node by another address than VTEP. Its peers then
	// answer none of its probes, so it waits for none.
	SeparateVTEP bool
	// Workers is the number of threads that forward. 0 means [DefaultWorkers].
	Workers int
	// SourcePorts is the number of sockets to send from. Their ports are the
	// entropy of the outer headers. 0 means 4 per worker.
	SourcePorts int
	// RecvBuffer and SendBuffer are socket buffer sizes in bytes; the kernel's
	// limits apply. 0 means 4 MiB and 256 KiB. The receive buffer is for bursts, and
	// active queue management keeps a standing queue in it short. A larger send
	// buffer makes a longer queue, not more throughput.
	RecvBuffer, SendBuffer int
	// Sessions encrypts packets between nodes on encrypted networks. nil: such
	// networks are refused.
	Sessions *crypto.Engine
	// Seal says with which nodes plain networks are sealed. It needs Sessions, and the other
	// nodes have to know it.
	Seal directory.SealMode
	// Traversal finds paths to nodes behind NAT, with sealed packets. nil: none can be
	// reached. It may be a [PathWatcher].
	Traversal Traversal
	// Groups gets the sorted multicast groups that this node's ports have joined on a network, after each change and
	// at other times. It may keep them, and may be nil.
	Groups interface {
		SetGroups(networkID string, groups []netip.Addr)
	}
	// FlowFile keeps the flows to VIPs for the next process, if this one is killed. Empty:
	// they are not kept.
	FlowFile string
	// Log gets events, but no single packets. nil discards them.
	Log *slog.Logger
}

const (
	// smallBuffer is the size in bytes below which a lone worker's socket gets spare ones.
	smallBuffer        = 512 << 10
	defaultSourcePorts = 4
)

func (c Config) withDefaults() Config {
	if c.Workers <= 0 {
		c.Workers = DefaultWorkers()
	}
	c.SourcePorts = cmp.Or(c.SourcePorts, defaultSourcePorts*c.Workers)
	c.RecvBuffer = cmp.Or(c.RecvBuffer, drops.ReceiveBuffer)
	c.SendBuffer = cmp.Or(c.SendBuffer, sendq.SocketBuffer)
	c.PeerPort = cmp.Or(c.PeerPort, c.Underlay.Port())
	c.VTEP = cmp.Or(c.VTEP, c.Underlay.Addr())
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	return c
}

// A Switch forwards between the ports of a node and the underlay. All methods
// are safe for concurrent use.
type Switch struct {
	cfg       Config
	log       *slog.Logger
	local     netip.AddrPort
	vtep      netip.Addr
	under     *udp.Underlay
	workers   []*worker
	retrier   *retrier
	vips      *vipRunner
	guards    *guardRunner
	delayed   *faultRunner
	querier   *querier
	injectors []*injector
	sessions  *crypto.Engine // nil: no encrypted networks
	control   *control
	traversal Traversal // nil: no nodes behind NAT
	relays    *relayReceiver
	watcher   PathWatcher                             // traversal, if it is one
	forwards  atomic.Pointer[map[forwardKey]*forward] // for other nodes; nil: none
	heardFrom sync.Map                                // *path, by the addresses and ports that its node sends from
	epochs    []epoch                                 // by shard: one for each goroutine that forwards
	scratches [][]byte                                // by shard: a buffer for one super-packet, made when first needed
	rings     []*uring.Ring
	noRing    bool // this machine has no io_uring

	table     atomic.Pointer[table]
	strays    []ledger // by shard: packets of no network
	strangers strangers
	taps      atomic.Pointer[[]*Tap] // nil while there are none

	mu          sync.Mutex // one writer at a time; guards the following fields
	nets        map[string]*directory.Snapshot
	ports       []*Port // by slot, nil where free
	rules       map[portAddr]firewall.Rules
	faults      []*fault.Fault
	lastRemoved time.Time // when the last port was removed that could have been at an end of a fault
	accounts    map[string]*account
	plainPeers  map[netip.AddrPort]*plainPeer
	sealedPeers map[*crypto.Peer]*sealedPeer
	pathSerial  uint64 // of the newest path
	closed      bool
}

// New opens the underlay's sockets. The caller must call Run, or Close.
func New(cfg Config) (*Switch, error) {
	cfg = cfg.withDefaults()
	under, err := openUnderlay(cfg)
	if err != nil {
		return nil, fmt.Errorf("data plane: %w", err)
	}
	// Each goroutine that forwards has its own counters (a shard): workers, the
	// retrier, the injectors, the faultRunner, the guardRunner, the datagrams from relays,
	// the vipRunner and the control messages.
	injectors := max(cfg.Workers, minInjectors)
	shards := cfg.Workers + 1 + injectors + 5
	s := &Switch{
		cfg: cfg, log: cfg.Log, local: under.Local(), vtep: cfg.VTEP, under: under,
		epochs:      make([]epoch, shards),
		strays:      make([]ledger, shards),
		nets:        make(map[string]*directory.Snapshot),
		rules:       make(map[portAddr]firewall.Rules),
		accounts:    make(map[string]*account),
		plainPeers:  make(map[netip.AddrPort]*plainPeer),
		sessions:    cfg.Sessions,
		traversal:   cfg.Traversal,
		sealedPeers: make(map[*crypto.Peer]*sealedPeer),
	}
	if cfg.Sessions != nil {
		s.watcher, _ = cfg.Traversal.(PathWatcher)
	}
	s.control = &control{sw: s, shard: shards - 1, sender: under.NewSender()}
	under.OnLoss(s.countLost)
	s.table.Store(&table{})
	for i := range cfg.Workers {
		w, err := newWorker(s, i)
		if err != nil {
			s.Close()
			return nil, fmt.Errorf("data plane: %w", err)
		}
		s.workers = append(s.workers, w)
	}
	s.retrier = newRetrier(s, cfg.Workers)
	for i := range injectors {
		s.injectors = append(s.injectors, newInjector(s, cfg.Workers+1+i))
	}
	s.querier = &querier{sw: s, changed: make(chan struct{}, 1)}
	s.delayed = newFaultRunner(s, shards-5)
	s.guards = newGuardRunner(s, shards-4)
	s.relays = newRelayReceiver(s, shards-3)
	s.vips = newVIPRunner(s, shards-2)
	return s, nil
}

func openUnderlay(cfg Config) (*udp.Underlay, error) {
	if cfg.NoUnderlay {
		return udp.None(), nil
	}
	if a := cfg.Underlay.Addr(); !a.IsValid() || cfg.VTEP.IsUnspecified() || a.IsMulticast() || a.Is4In6() || cfg.PeerPort == 0 {
		return nil, fmt.Errorf("underlay %s: a unicast address of this machine and a port are needed", cfg.Underlay)
	}
	return udp.Listen(udp.Config{
		Local: cfg.Underlay, Receivers: cfg.Workers, SourcePorts: cfg.SourcePorts,
		RecvBuffer: cfg.RecvBuffer, SendBuffer: cfg.SendBuffer, SparesBelow: smallBuffer,
	})
}

// Run forwards until ctx ends, then closes the switch and its ports. It returns nil
// if ctx ended.
func (s *Switch) Run(ctx context.Context) error {
	defer s.Close()
	defer sched.Reserve(s.cfg.Workers)()
	g, gctx := errgroup.WithContext(ctx)
	for _, w := range s.workers {
		g.Go(w.run)
	}
	g.Go(func() error { return s.retrier.run(gctx) })
	g.Go(func() error { return s.vips.run(gctx) })
	g.Go(func() error { return s.guards.run(gctx) })
	g.Go(func() error { return s.delayed.run(gctx) })
	g.Go(func() error { return s.querier.run(gctx) })
	g.Go(func() error { return s.relays.run(gctx.Done()) })
	g.Go(func() error {
		<-gctx.Done()
		for _, w := range s.workers {
			w.stop()
		}
		s.under.Shutdown()
		return nil
	})
	err := g.Wait()
	if ctx.Err() != nil || errors.Is(err, udp.ErrClosed) {
		return nil
	}
	return err
}

// Close closes the sockets and ports of a switch that is not running. Stacks may still
// call Inject, which then does nothing.
func (s *Switch) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return
	}
	s.closed = true
	s.table.Store(&table{})
	s.waitForReaders()
	for slot, p := range s.ports {
		if p != nil {
			p.closeFlows()
			_ = p.closeQueues()
			if p.stack != nil {
				p.stack.queue.close()
			}
			s.ports[slot] = nil
		}
	}
	for _, w := range s.workers {
		w.close()
	}
	for _, r := range s.rings {
		r.Close()
	}
	s.vips.close()
	s.control.close()
	s.under.Close()
}

// UnderlayAddr returns the address and port that the switch receives at.
func (s *Switch) UnderlayAddr() netip.AddrPort { return s.local }

// PeerPort returns the data port of the other VTEPs.
func (s *Switch) PeerPort() uint16 { return s.cfg.PeerPort }

// FlowFile returns the open [Config.FlowFile], or nil.
func (s *Switch) FlowFile() *flowfile.File { return s.vips.tables.File() }

// ReleaseUDPPort releases a local UDP port that the switch sends from, so that another
// socket can use it. Call it when a port that a user has requested is in use
// (EADDRINUSE), and try again if it returns true. It returns false if the switch does
// not use the port.
func (s *Switch) ReleaseUDPPort(port uint16) bool { return s.under.ReleasePort(port) }

// Workers returns the number of workers, which is also the best number of queues
// for a port's device.
func (s *Switch) Workers() int { return s.cfg.Workers }

// SetNetwork installs a version of a network, and replaces an earlier one. Existing
// ports of the network start to work. A switch without sessions refuses encrypted
// networks instead of sending their packets in clear text. A network with VNI 0 is a
// star: its packets never leave the node, and its ports reach only the hub (see
// [StackPortConfig]). Of two networks with one VNI the second starts when the first is
// removed.
func (s *Switch) SetNetwork(snap *directory.Snapshot) {
	if snap.Encrypted && (s.sessions == nil && !s.cfg.NoUnderlay || isStar(snap)) || !snap.VNI.Valid() {
		s.log.Error("the data plane refuses a network: its VXLAN ID is invalid, or this node cannot encrypt it", "network", snap.Name, "vni", snap.VNI, "encrypted", snap.Encrypted)
		s.RemoveNetwork(snap.ID)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if was := s.nets[snap.ID]; was != nil && was.Encrypted != snap.Encrypted {
		s.removeNetworkLocked(snap.ID) // nothing learned in clear text may be used for an encrypted network
	}
	s.nets[snap.ID] = snap
	s.publishLocked(snap.ID)
}

// RemoveNetwork removes a network. Its ports stay, and drop all packets.
func (s *Switch) RemoveNetwork(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, ok := s.nets[id]; ok {
		s.removeNetworkLocked(id)
	}
}

// removeNetworkLocked removes an existing network. s.mu is held.
func (s *Switch) removeNetworkLocked(id string) {
	delete(s.nets, id)
	s.publishLocked(id)
	s.waitForReaders()
	a := s.accountLocked(id)
	a.ledgers[0].drop(DropNoNetwork, a.neighbours.clear()+s.removePendingLocked(id))
	s.closeAccountLocked(id)
}

// publishLocked installs a new table: it compiles the network id again, and takes over
// the others. s.mu is held.
func (s *Switch) publishLocked(id string) {
	old := s.table.Load()
	next := &table{
		networks: make(map[string]*network, len(s.nets)),
		byVNI:    make(map[encap.VNI]*network, len(s.nets)),
		sealed:   make(map[encap.VNI]*network),
		ports:    make([]entry, len(s.ports)),
		devices:  make(map[netip.AddrPort]bool),
	}
	for other, n := range old.networks {
		if other != id && s.nets[other] == n.snap {
			next.add(n)
		}
	}
	if snap := s.nets[id]; snap != nil && !s.installLocked(next, snap, old.networks[id]) {
		s.log.Error("two networks have the same VXLAN ID: this network starts when the other is removed from this node", "network", snap.Name, "vni", snap.VNI)
	}
	for other, snap := range s.nets {
		if other != id && next.networks[other] == nil { // it has waited for its VNI
			s.installLocked(next, snap, nil)
		}
	}
	for slot, p := range s.ports {
		if p != nil {
			next.ports[slot] = entry{port: p, net: next.networks[p.cfg.NetworkID]}
		}
	}
	pathsChanged := s.linkPathsLocked(next, old)
	s.table.Store(next)
	if pathsChanged && s.watcher != nil {
		s.watcher.PathsChanged()
	}
	s.removePlainPeersLocked(next)
	s.removeSealedPeersLocked(next)
	s.vips.checkSoon()
	if len(s.rules) > 0 {
		s.guards.reviewSoon()
	}
	s.retrier.retrySoon()
	if n := next.networks[id]; n != nil && n.groups != nil {
		s.querier.checkSoon()
	}
}

// installLocked adds a network to a table that is being built. old is its earlier version; nil:
// none. It returns false if another network of the table has the VNI. s.mu is held.
func (s *Switch) installLocked(t *table, snap *directory.Snapshot, old *network) bool {
	if t.byVNI[snap.VNI] != nil || t.sealed[snap.VNI] != nil {
		return false
	}
	t.add(s.compileLocked(snap, old))
	return true
}

// accountLocked returns the account of a network, and creates it if necessary. s.mu is held.
func (s *Switch) accountLocked(id string) *account {
	a := s.accounts[id]
	if a == nil {
		a = &account{ledgers: make([]ledger, len(s.epochs))}
		s.accounts[id] = a
	}
	return a
}

// scratch returns a shard's buffer for one super-packet in one piece. s.mu is held.
func (s *Switch) scratch(shard int) []byte {
	if s.scratches == nil {
		s.scratches = make([][]byte, len(s.epochs))
	}
	if s.scratches[shard] == nil {
		s.scratches[shard] = make([]byte, 0, pkt.MaxSuper)
	}
	return s.scratches[shard]
}

// closeAccountLocked closes the account of a network that was removed, once its last port
// is closed. Its counters are added to the strays. s.mu is held, and no worker uses
// the network.
func (s *Switch) closeAccountLocked(id string) {
	a := s.accounts[id]
	if a == nil || s.nets[id] != nil {
		return
	}
	for _, p := range s.ports {
		if p != nil && p.cfg.NetworkID == id {
			return
		}
	}
	for i := range a.ledgers {
		s.strays[i].merge(&a.ledgers[i])
	}
	delete(s.accounts, id)
}

// plainPeerLocked returns the peer at a VTEP address and the swarm's data port. s.mu is held.
func (s *Switch) plainPeerLocked(addr netip.Addr) *plainPeer {
	return s.plainPeerAtLocked(netip.AddrPortFrom(addr, s.cfg.PeerPort))
}

func (s *Switch) plainPeerAtLocked(addr netip.AddrPort) *plainPeer {
	p := s.plainPeers[addr]
	if p == nil {
		p = &plainPeer{
			addr:    udp.NewAddr(addr),
			traffic: make([]traffic, len(s.epochs)),
		}
		s.plainPeers[addr] = p
	}
	return p
}

// removePlainPeersLocked removes the peers that are on no network of t. s.mu is held.
func (s *Switch) removePlainPeersLocked(t *table) {
	used := make(map[*plainPeer]bool, len(s.plainPeers))
	for _, n := range t.byVNI {
		for _, v := range n.vteps {
			used[v.peer] = true
		}
		for p := range n.from.routesVia {
			used[p] = true
		}
		if n.groups != nil {
			for _, hop := range n.groups.all.hops {
				used[hop.vtep] = true
			}
		}
	}
	for addr, p := range s.plainPeers {
		if !used[p] {
			delete(s.plainPeers, addr)
		}
	}
}
