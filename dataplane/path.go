package dataplane

import (
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane/udp"
	"github.com/ovnd/ovnd/encap"
)

/* Paths

The switch has a path to each node that NAT separates from this one, and to each node that
answers path probes. A Traversal (package nattraversal) measures the paths while packets flow, and says
where the packets go and how large they may be. The switch only reports the first packet after a
rest. */

// A PathWatcher is a [Traversal] that lets idle paths rest, and also probes the paths to nodes with
// real addresses. None of its methods blocks.
type PathWatcher interface {
	// PathsChanged is called when the result of [Switch.Paths] may have changed.
	PathsChanged()
	// Wake is called for the first packet to a VTEP after [Switch.Rest], or to a new path.
	Wake(vtep netip.Addr)
}

// A pathMode says which packets to a node follow its path.
type pathMode = uint32

const (
	// modeNative: none. They go from the source ports to the node's data port, as to any VTEP.
	modeNative pathMode = iota
	// modeDoubt: the sealed ones, because the last handshake needed a relay.
	modeDoubt
	// modeDetour: all, and those of plain networks are sealed for that. Always so across NAT.
	modeDetour
)

// A path is the way to another ovnd node.
type path struct {
	vtep    netip.Addr
	serial  uint64
	crosses bool      // NAT lies between
	native  *udp.Addr // the node's data port; nil across NAT
	watcher PathWatcher
	sw      *Switch

	resting  atomic.Bool
	unproven atomic.Bool   // plain networks are sealed on the native route: it may be public (needsProbe), or noVXLAN is set
	noVXLAN  atomic.Bool   // the native route drops VXLAN
	mode     atomic.Uint32 // a pathMode
	mtu      atomic.Int32  // bytes of the largest datagram; 0: no limit is known

	direct   atomic.Pointer[udp.Addr]   // nil: via a relay
	relay    atomic.Pointer[relayRoute] // over UDP; nil: via Traversal.Relay
	fallback atomic.Pointer[udp.Addr]   // for handshakes that no relay delivers; nil: none
	node     atomic.Pointer[pathNode]

	heard      heardAddrs
	handshakes handshakeState

	mtuMu     sync.Mutex // held by writers of mtu
	mtuProbed bool       // mtu is from [Switch.SetPathMTU], not from this machine's route
}

// A pathNode describes the node at the end of a path. It never changes once stored.
type pathNode struct {
	peers       []*sealedPeer // by cipher policy
	plain       *plainPeer    // nil: the node is no VTEP of a plain network
	probeVNI    encap.VNI     // of a network that sends it VXLAN; else 0
	maxDatagram int           // bytes that its networks need on the native way
	maxSealed   int           // the same if all packets are sealed
}

// PathInfo describes a path for the [PathWatcher].
type PathInfo struct {
	VTEP netip.Addr
	// Serial differs from that of an earlier path to the VTEP, whose settings are gone.
	Serial uint64
	// VXLANProbes is true if the node gets VXLAN, so that probes can travel inside it.
	VXLANProbes bool
	// MaxNative and MaxSealed are the sizes of the largest UDP payloads that the networks with the
	// node need: without a detour, and through NAT or on a detour.
	MaxNative, MaxSealed int
}

// Paths returns all paths, in no order.
func (s *Switch) Paths() []PathInfo {
	t := s.table.Load()
	list := make([]PathInfo, 0, len(t.paths))
	for _, p := range t.paths {
		n := p.node.Load()
		list = append(list, PathInfo{
			VTEP: p.vtep, Serial: p.serial, VXLANProbes: n.probeVNI != 0, MaxNative: n.maxDatagram, MaxSealed: n.maxSealed,
		})
	}
	return list
}

// crosses reports whether NAT lies between this node and a VTEP.
func (s *Switch) crosses(vtep netip.Addr) bool {
	return s.traversal != nil && s.traversal.Crosses(vtep)
}

// path returns the path to a VTEP, or nil.
func (s *Switch) path(vtep netip.Addr) *path { return s.table.Load().paths[vtep] }

// linkPathsLocked gives a new table its paths. Those of the old table keep their state. It reports
// whether [Switch.Paths] changes.
func (s *Switch) linkPathsLocked(t, old *table) (changed bool) {
	nodes := pathNodes(t)
	t.paths = make(map[netip.Addr]*path, len(nodes))
	t.pathsByNode = make(map[string]*path, len(nodes))
	linked := make(map[*sealedPeer]*path, len(nodes))
	for vtep, node := range nodes {
		p := old.paths[vtep]
		if p == nil {
			p = s.newPathLocked(vtep)
		}
		node.plain = s.plainPeers[netip.AddrPortFrom(vtep, s.cfg.PeerPort)]
		was := p.node.Swap(node)
		changed = changed || was == nil || was.probeVNI != node.probeVNI ||
			was.maxDatagram != node.maxDatagram || was.maxSealed != node.maxSealed
		t.paths[vtep] = p
		for _, peer := range node.peers {
			linked[peer], t.pathsByNode[peer.crypto.NodeID()] = p, p
		}
	}
	for _, peer := range s.sealedPeers {
		// A worker with the old table may still send to a node that has left. Behind NAT it
		// needs the path for that.
		if p := linked[peer]; p != nil || !s.crosses(peer.vtep) {
			peer.path.Store(p)
		}
	}
	for at, peer := range s.plainPeers {
		if at.Port() == s.cfg.PeerPort {
			peer.path.Store(t.paths[at.Addr()])
		}
	}
	for vtep, p := range old.paths {
		if t.paths[vtep] == nil {
			p.heard.forget(&s.heardFrom, p)
			changed = true
		}
	}
	return changed
}

// pathNodes returns the nodes of a table that need a path, by VTEP.
func pathNodes(t *table) map[netip.Addr]*pathNode {
	nodes := make(map[netip.Addr]*pathNode)
	for _, n := range t.networks {
		overhead := encap.PlainOverhead
		if n.snap.Encrypted {
			overhead = encap.SealedOverhead
		}
		for vtep, peer := range n.from.withPath {
			node := nodes[vtep]
			if node == nil {
				node = new(pathNode)
				nodes[vtep] = node
			}
			if !slices.Contains(node.peers, peer) {
				node.peers = append(node.peers, peer)
			}
			if _, getsVXLAN := n.vteps[vtep]; getsVXLAN {
				node.probeVNI = max(node.probeVNI, n.snap.VNI)
			}
			node.maxDatagram = max(node.maxDatagram, n.mtu+overhead)
			node.maxSealed = max(node.maxSealed, min(n.mtu, natMTU)+encap.SealedOverhead)
		}
	}
	return nodes
}

func (s *Switch) newPathLocked(vtep netip.Addr) *path {
	s.pathSerial++
	p := &path{vtep: vtep, serial: s.pathSerial, crosses: s.crosses(vtep), watcher: s.watcher, sw: s}
	p.resting.Store(s.watcher != nil)
	if p.crosses {
		p.mode.Store(modeDetour)
	} else {
		p.native = udp.NewAddr(netip.AddrPortFrom(vtep, s.cfg.PeerPort))
		p.unproven.Store(s.needsProbe(vtep))
	}
	return p
}

// use tells the watcher about the first packet after a rest.
func (p *path) use() {
	if p.resting.Load() && p.resting.CompareAndSwap(true, false) {
		p.readRouteMTU()
		p.watcher.Wake(p.vtep)
	}
}

// innerMTU returns the size of the largest inner packet on a network with an MTU, if each datagram
// has overhead bytes more.
func (p *path) innerMTU(network, overhead int) int {
	if p.mode.Load() == modeDetour {
		network = min(network, natMTU)
	}
	if mtu := int(p.mtu.Load()); mtu != 0 {
		return min(network, mtu-overhead)
	}
	return network
}

// session returns a session with the path's node, or nil.
func (p *path) session() *crypto.Session {
	for _, peer := range p.node.Load().peers {
		if s := peer.crypto.Sending(); s != nil {
			return s
		}
	}
	return nil
}

// overUDP returns the address at which the node is reached without a relay, or nil.
func (p *path) overUDP() *udp.Addr {
	if p.mode.Load() == modeNative {
		return p.native
	}
	return p.direct.Load()
}

// Exchanged returns how many packets of networks this node has exchanged on the path to a VTEP, and
// whether there is a session with its node.
func (s *Switch) Exchanged(vtep netip.Addr) (packets uint64, session bool) {
	p := s.path(vtep)
	if p == nil {
		return 0, false
	}
	node := p.node.Load()
	for _, peer := range node.peers {
		in, out := traffics(peer.traffic)
		packets += in.Packets + out.Packets
	}
	if node.plain != nil {
		in, out := traffics(node.plain.traffic)
		packets += in.Packets + out.Packets
	}
	return packets, p.session() != nil
}

// Rest makes the next packet to a VTEP call [PathWatcher.Wake]. Earlier probes no longer show that
// the way is private.
func (s *Switch) Rest(vtep netip.Addr) {
	if p := s.path(vtep); p != nil && s.watcher != nil {
		p.unproven.Store(p.noVXLAN.Load() || s.needsProbe(vtep))
		p.resting.Store(true)
	}
}

// WantSession starts a handshake with the node of a VTEP, unless there is a session.
func (s *Switch) WantSession(vtep netip.Addr) {
	if p := s.path(vtep); p != nil && p.session() == nil {
		p.node.Load().peers[0].crypto.Want()
	}
}

// SetDirect makes datagrams for a VTEP behind NAT or on a detour go to an address and port, or via
// a relay if to is not valid. Like the other settings of a path it is ignored, and later forgotten,
// unless a network names the VTEP's node.
func (s *Switch) SetDirect(vtep netip.Addr, to netip.AddrPort) {
	if p := s.path(vtep); p != nil {
		p.direct.Store(optionalAddr(to))
		p.readRouteMTU()
	}
}

// SetFallback sets the address and port to which a handshake with the node of a VTEP is repeated if
// it gets no answer via a relay. An invalid address means none.
func (s *Switch) SetFallback(vtep netip.Addr, to netip.AddrPort) {
	if p := s.path(vtep); p != nil {
		p.fallback.Store(optionalAddr(to))
	}
}

// SetDetour makes all packets for a VTEP with a real address be sealed and follow the path, as if
// NAT lay between; or, after a probe has come back from its data port, makes them go there as VXLAN.
func (s *Switch) SetDetour(vtep netip.Addr, on bool) {
	p := s.path(vtep)
	switch {
	case p == nil || p.crosses:
	case on:
		p.mode.Store(modeDetour)
	default:
		p.mode.Store(modeNative)
		p.unproven.Store(p.noVXLAN.Load())
	}
	if p != nil {
		p.readRouteMTU()
	}
}

// SetVXLANBlocked makes the packets of plain networks for a VTEP be sealed on the native route, or ends that.
func (s *Switch) SetVXLANBlocked(vtep netip.Addr, blocked bool) {
	if p := s.path(vtep); p != nil && !p.crosses {
		p.noVXLAN.Store(blocked)
		p.unproven.Store(blocked || s.needsProbe(vtep)) // the next native ping proves the route
	}
}

// SetPathMTU sets the size of the largest UDP payload for a VTEP; 0 removes the limit. Larger IPv4
// packets are fragmented, unless their senders insist on DF. Those get an ICMP error.
func (s *Switch) SetPathMTU(vtep netip.Addr, datagram int) {
	p := s.path(vtep)
	if p == nil {
		return
	}
	p.mtuMu.Lock()
	p.mtuProbed = datagram != 0
	p.setMTULocked(datagram)
	p.mtuMu.Unlock()
	for _, peer := range p.node.Load().peers {
		peer.pathMTU.Store(nil) // it was learned on the previous way
	}
}

// MaxDatagram returns the size of the largest UDP payload that this machine's route to an address
// takes, or 0 if there is no route.
func (s *Switch) MaxDatagram(to netip.AddrPort) int {
	mtu, err := s.under.MTU(udp.NewAddr(to))
	if err != nil {
		return 0
	}
	return mtu - encap.UDPOverhead(to.Addr().Is6())
}

// VTEP returns the address by which other nodes know this one.
func (s *Switch) VTEP() netip.Addr { return s.vtep }

// optionalAddr returns nil for an invalid address.
func optionalAddr(to netip.AddrPort) *udp.Addr {
	if !to.IsValid() {
		return nil
	}
	return udp.NewAddr(to)
}
