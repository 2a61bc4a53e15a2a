package dataplane

import (
	"net/netip"
	"sync"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// solicit asks every learning VTEP of n for the MAC of target, by ARP (RFC 826) or
// neighbour solicitation (RFC 4861 §7.2.2). The request's sender is the endpoint src
// with the MAC mac. Each VTEP gets a copy, since the underlay has no multicast
// (head-end replication).
func (t *transmitter) solicit(n *network, src netip.Addr, mac encap.MAC, target netip.Addr) {
	size := t.putRequest(n, src, mac, target)
	for _, p := range n.learn {
		t.originate(n, p, size)
	}
}

// putRequest writes such a request to t.frame, and returns its size.
func (t *transmitter) putRequest(n *network, src netip.Addr, mac encap.MAC, target netip.Addr) int {
	size := plainPrefix + encap.ARPLen
	if target.Is4() {
		putPlainPrefix(t.frame[:], n, encap.BroadcastMAC, mac, encap.EtherTypeARP)
		encap.PutARPRequest(t.frame[plainPrefix:], mac, src, target)
	} else {
		putPlainPrefix(t.frame[:], n, encap.MulticastMAC(encap.SolicitedNode(target)), mac, encap.EtherTypeIPv6)
		encap.PutNS(t.frame[plainPrefix:], mac, src, target)
		size = plainPrefix + encap.NDLen
	}
	return size
}

// handleARP handles an ARP packet from a VTEP: it learns the sender's address, and
// answers requests for endpoints of this node. ok is false if the packet is
// dropped.
func (t *transmitter) handleARP(n *network, from networkVTEP, dstMAC encap.MAC, payload []byte) (why Drop, ok bool) {
	a, err := encap.ParseARP(payload)
	if err != nil || a.Op != encap.ARPRequest && a.Op != encap.ARPReply {
		return DropMalformed, false
	}
	// A probe has no sender (RFC 5227 §2.1.1).
	if !a.Sender.IsUnspecified() {
		if why, ok := t.learn(n, from, a.Sender, a.SenderMAC); !ok {
			return why, false
		}
	}
	if r := n.fib.At(a.Target); a.Op == encap.ARPRequest && !a.SenderMAC.IsMulticast() && n.answers(r, arpQuestion{a.Sender, a.Target}, dstMAC) {
		putPlainPrefix(t.frame[:], n, a.SenderMAC, r.mac, encap.EtherTypeARP)
		encap.PutARPReply(t.frame[plainPrefix:], a, r.mac)
		t.originate(n, from.peer, plainPrefix+encap.ARPLen)
	}
	return 0, true
}

// handleND does the same for a neighbour solicitation or advertisement.
func (t *transmitter) handleND(n *network, from networkVTEP, dstMAC encap.MAC, ip encap.IP) (why Drop, ok bool) {
	if na, err := encap.ParseNA(ip); err == nil {
		return t.learn(n, from, na.Target, na.MAC)
	}
	ns, err := encap.ParseNS(ip)
	if err != nil {
		return DropMalformed, false
	}
	if !ns.Src.IsUnspecified() && ns.MAC != (encap.MAC{}) {
		if why, ok := t.learn(n, from, ns.Src, ns.MAC); !ok {
			return why, false
		}
	}
	if r := n.fib.At(ns.Target); n.answers(r, arpQuestion{ns.Src, ns.Target}, dstMAC) {
		dst := encap.PutNA(t.frame[plainPrefix:], ns, r.mac)
		to := ns.MAC
		if dst.IsMulticast() {
			to = encap.MulticastMAC(dst)
		}
		if to != (encap.MAC{}) {
			putPlainPrefix(t.frame[:], n, to, r.mac, encap.EtherTypeIPv6)
			t.originate(n, from.peer, plainPrefix+encap.NDLen)
		}
	}
	return 0, true
}

// learn checks the claim that addr has the MAC mac behind a VTEP. If the directory does
// not have the address, learn stores it and sends the packets that waited for it. ok is
// false if the claim is wrong.
func (t *transmitter) learn(n *network, from networkVTEP, addr netip.Addr, mac encap.MAC) (why Drop, ok bool) {
	if why, ok := n.mayComeFrom(addr, nextHop{vtep: from.peer}); !ok {
		return why, false
	}
	if _, known := n.fib.Get(addr); known || mac.IsMulticast() || mac == (encap.MAC{}) {
		return 0, true
	}
	ttl := announcedTTL
	if from.learn {
		ttl = neighbourTTL
	}
	for _, f := range n.neighbours.learn(addr, mac, from.peer, ttl) {
		p := packet{net: n, src: f.mac, frame: f.frame, to: route{via: nextHop{vtep: from.peer}, mac: mac}}
		if p.parse() == nil { // parsed before
			f.delivery.Resume()
			t.addPlain(&p)
		}
	}
	return 0, true
}

// isNeighbourDiscovery reports whether ip is a neighbour solicitation or
// advertisement.
func isNeighbourDiscovery(ip encap.IP) bool {
	if ip.Protocol != encap.ProtocolICMPv6 || len(ip.Payload()) == 0 {
		return false
	}
	kind := ip.Payload()[0]
	return kind == encap.ICMPv6NeighborSolicitation || kind == encap.ICMPv6NeighborAdvertisement
}

/* ARP for VIPs

Every node has the VIPs, each with its own MAC, and a host behind an external VTEP has to stay with one node. So the
node with the lowest address answers a broadcast at once, and the others only if it is repeated: the VTEP may not flood
to the lowest. A node always confirms its own MAC, so a new node takes no host away. When the node that answered has
left, its successor sends gratuitous ARP, as a VRRP router does. */

const (
	// A request counts as repeated if it follows the first within these times. A closer one is a copy.
	minRepeatDelay, maxRepeatDelay = 100 * time.Millisecond, 3 * time.Second
	// maxVIPRequests limits the unanswered requests that a network remembers. A full table forgets all.
	maxVIPRequests = 256
	// vipAnnouncements is how often a change is announced, a second apart.
	vipAnnouncements = 3
)

// An arpQuestion is the question of one host for one address.
type arpQuestion struct{ sender, target netip.Addr }

// vipRequests are the requests for VIPs that this node has left to another one.
type vipRequests struct {
	mu    sync.Mutex
	first map[arpQuestion]time.Time
}

// isRepeated records a request, and reports whether its sender has asked before.
func (v *vipRequests) isRepeated(q arpQuestion, now time.Time) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	if first, ok := v.first[q]; ok && now.Sub(first) <= maxRepeatDelay {
		return now.Sub(first) >= minRepeatDelay
	}
	if v.first == nil || len(v.first) >= maxVIPRequests {
		v.first = make(map[arpQuestion]time.Time)
	}
	v.first[q] = now
	return false
}

// answers reports whether this node answers a request that was sent to a MAC. r is the route to its target.
func (n *network) answers(r route, q arpQuestion, to encap.MAC) bool {
	switch {
	case r.port == nil:
		return false
	case !r.vip, to == r.mac, n.answersVIPs && to.IsMulticast():
		return true
	}
	return n.vipRequests.isRepeated(q, time.Now())
}

// lowestNodes returns the two lowest VTEPs of this node and ovnd's other nodes on a network. Docker's do not answer ARP.
func (s *Switch) lowestNodes(snap *directory.Snapshot) (lowest [2]netip.Addr) {
	lowest[0] = s.vtep
	for addr, name := range snap.Peers {
		switch {
		case !s.foreign(addr), s.crosses(addr), directory.IsDocker(name):
		case addr.Less(lowest[0]):
			lowest = [2]netip.Addr{addr, lowest[0]}
		case !lowest[1].IsValid(), addr.Less(lowest[1]):
			lowest[1] = addr
		}
	}
	return lowest
}

// A vipAnnouncer decides when this node announces the VIPs of a network. Only the retrier uses it.
type vipAnnouncer struct {
	lowest [2]netip.Addr // at the last check; zero: there was none
	left   int           // announcements to send
}

// isDue reports whether to announce the VIPs now. Call it once for each check: it counts the announcements.
//
// Only the node with the lowest address announces, and it does not know which node's MAC the hosts have. That may be
// the second lowest node's, if the lowest has joined later. So it announces when either of the two lowest nodes of the
// last check has left. It also announces if it is the only ovnd node at its first check. If any other node leaves, its
// hosts get no announcement, and have to ask again.
func (a *vipAnnouncer) isDue(n *network) bool {
	if n.from.balancer == nil || n.snap.Young() {
		return false
	}
	firstCheck, alone := !a.lowest[0].IsValid(), !n.lowest[1].IsValid()
	changed := firstCheck && alone
	for _, addr := range a.lowest {
		_, isPeer := n.snap.Peers[addr]
		stays := isPeer || addr == n.lowest[0] // the lowest may be this node
		if addr.IsValid() && !stays {
			changed = true
		}
	}
	a.lowest = n.lowest
	switch {
	case !n.answersVIPs:
		a.left = 0
	case changed:
		a.left = vipAnnouncements
	}
	due := a.left > 0
	a.left = max(a.left-1, 0)
	return due
}

// announceVIPs sends gratuitous ARP for all VIPs to the external VTEPs (RFC 5227 §3).
func (t *transmitter) announceVIPs(n *network) {
	for _, v := range n.vteps {
		if !v.static {
			continue
		}
		for vip := range n.snap.VIPs.All() {
			if vip.Is4() {
				t.originate(n, v.peer, t.putRequest(n, vip, n.from.balancer.cfg.MAC, vip))
			}
		}
	}
}
