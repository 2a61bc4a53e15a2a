package dataplane

import (
	"net/netip"
	"sync/atomic"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/dataplane/udp"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/fault"
)

// A table is everything that workers look up. It never changes once stored.
type table struct {
	networks map[string]*network    // by ID
	byVNI    map[encap.VNI]*network // plain networks
	sealed   map[encap.VNI]*network // encrypted networks
	bridges  []*network
	ports    []entry                 // by slot; a free slot has no port
	watches  bool                    // a network has a VTEP to watch
	devices  map[netip.AddrPort]bool // the external VTEPs for which a port was named

	paths       map[netip.Addr]*path // by VTEP
	pathsByNode map[string]*path     // by node ID
}

// An entry is a port and the current version of its network, nil if the network is
// unknown.
type entry struct {
	port *Port
	net  *network
}

// A network is one version of a network, compiled for forwarding.
type network struct {
	*account
	snap *directory.Snapshot
	mtu  int // bytes, inner IP packet
	// Of plain networks only. An encrypted network has no VTEPs, so there is no
	// address to which it could be sent in clear text.
	vteps   map[netip.Addr]networkVTEP // allowed senders, by underlay address
	watched []netip.Addr               // those of vteps that have a watch
	learn   []*plainPeer               // VTEPs behind which addresses are learned
	// On plain networks only nodes that have a path or seal.
	sealedPeers map[*crypto.Peer]*sealedPeer // allowed senders

	fib directory.Map[netip.Addr, route] // routes by inner address
	// byMAC has the Ethernet ports of a bridge, by the MACs that they were given.
	byMAC      map[encap.MAC]*Port
	gatewayMAC encap.MAC // for both families
	// groups is nil unless the network has multicast.
	groups *groupTable
	// faults is nil unless an endpoint of the network is at an end of a fault.
	faults *fault.Table
	// star marks a network whose packets stay on this node: its ports send only to the
	// hub, and the hub sends to them. On other networks hub is the uplink. It is nil if there is none.
	star bool
	hub  *Port
	// lowest are the two lowest VTEPs of ovnd's nodes on the network. The first answers ARP for the VIPs at once.
	lowest      [2]netip.Addr
	answersVIPs bool // this node is the first

	from sources // of fib; used to compile the next version
}

// A networkVTEP is a VTEP as one plain network knows it.
type networkVTEP struct {
	peer   *plainPeer
	learn  bool       // addresses behind it are learned
	static bool       // it is outside the cluster
	docker bool       // it is a Docker node
	watch  *vtepWatch // nil: its path is probed inside VXLAN
}

// A route is the location of an inner address: a local port or a next hop. If it has
// neither, the address belongs to this node but to none of its ports.
type route struct {
	port  *Port
	via   nextHop
	mac   encap.MAC
	group bool // the broadcast address of a subnet, or the route of a copy
	byMAC bool // no port of the bridge was given the address
	vip   bool // a service's address, which every node has
	// awaitsKey is set instead of via while it is not known whether the address's node can seal.
	awaitsKey bool
}

// A nextHop is the other node of a route: a VTEP on a plain network, a node on an
// encrypted one, behind NAT or on a public path.
type nextHop struct {
	vtep *plainPeer
	node *sealedPeer
}

// A plainPeer is another VTEP. All plain networks share it.
type plainPeer struct {
	addr    *udp.Addr
	traffic []traffic            // by shard
	path    atomic.Pointer[path] // nil: it does not answer path probes
}

// An account contains the data that all versions of a network share: counters, learned
// addresses and waiting packets.
type account struct {
	ledgers     []ledger // by shard
	neighbours  neighbours
	unclaimed   pendingSession // packets whose source gossip has not announced yet
	keyless     pendingSession // packets for a node whose key gossip has not brought yet
	early       pendingSession // packets for an address that a young network may still learn
	held        atomic.Int64   // wire packets that wait for a session, for gossip or for a fault
	copyLimits  copyLimits
	vipRequests vipRequests
	announcer   vipAnnouncer
	learnedMACs lan.MACs[*Port] // of a bridge
}

// queued returns the number of waiting wire packets.
func (a *account) queued() int { return a.neighbours.queued() + int(a.held.Load()) }

// add adds n to a table that is being built.
func (t *table) add(n *network) {
	t.networks[n.snap.ID] = n
	if n.isBridge() {
		t.bridges = append(t.bridges, n)
	}
	switch {
	case n.star:
	case n.snap.Encrypted:
		t.sealed[n.snap.VNI] = n
	default:
		t.byVNI[n.snap.VNI] = n
	}
	t.watches = t.watches || len(n.watched) > 0
	for _, v := range n.snap.StaticVTEPs {
		if _, usable := n.vteps[v.VTEP]; usable && v.Port != 0 {
			t.devices[netip.AddrPortFrom(v.VTEP, v.Port)] = true
		}
	}
}

// isStar reports whether a network never leaves the node, which VNI 0 means.
func isStar(snap *directory.Snapshot) bool { return snap.VNI == 0 }

// isUplink reports whether p is the network's uplink. Its packets have passed the MTU of the network at
// its far end, which may be larger.
func (n *network) isUplink(p *Port) bool { return p == n.hub && !n.star }

// gateway returns the source address of ICMP errors to src: the gateway of its
// subnet, or else dst.
func (n *network) gateway(src, dst netip.Addr) netip.Addr {
	for _, sub := range n.snap.Subnets {
		if sub.Prefix.Contains(src) && sub.Gateway.IsValid() {
			return sub.Gateway
		}
	}
	return dst
}

// entryOf returns a port's entry in the current table, nil if the port was closed.
func (s *Switch) entryOf(p *Port) *entry {
	if t := s.table.Load(); p.slot < len(t.ports) && t.ports[p.slot].port == p {
		return &t.ports[p.slot]
	}
	return nil
}
