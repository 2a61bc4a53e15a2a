package nattraversal

import (
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/encap"
)

// A State says how packets reach a node.
type State uint8

const (
	// Idle means that no packet has needed the path since the start or the last change of the
	// network. The first one goes via a relay, or natively between real addresses.
	Idle State = iota
	// Direct means over UDP, without a relay.
	Direct
	// UDPRelay means via a relay that forwards datagrams.
	UDPRelay
	// TCPRelay means via a TLS connection, to a relay or to the node itself.
	TCPRelay
	// None means that packets need the path, and nothing reaches the node.
	None
)

// String returns the state in words.
func (s State) String() string {
	return [...]string{"idle", "direct", "via UDP relay", "via TCP relay", "none"}[s]
}

// blockedAfter is how long the pings to a real address are unanswered before UDP counts as blocked.
const blockedAfter = 2 * time.Second

// A Path describes how packets reach a node.
type Path struct {
	Direct netip.AddrPort // where they go; not valid: to a relay
	Relay  netip.Addr     // not valid: no relay reaches the node either
	RTT    time.Duration  // to the node, or to the relay

	State State
	// Resting is true while no packets flow. The other fields then describe the path as it was
	// last measured.
	Resting bool
	// MTU is the size in bytes of the largest IP packet of the underlay that was confirmed. No
	// more is probed than the networks need. 0: not measured, or the path is TCP.
	MTU int
	// Narrow is true if MTU is less than the networks need.
	Narrow bool
	// Detour is true if both nodes have real addresses, but the native route does not work.
	Detour bool
	// VXLANBlocked is true if the native route passes sealed datagrams, but no VXLAN.
	VXLANBlocked bool
	// UDPBlocked is true if the node has a real address and answers via TCP, but not via UDP.
	UDPBlocked bool

	datagram int // MTU, as bytes of UDP payload
}

// Path returns the present path to a node. It reports false if packets go to the node's VTEP
// address as they are, because neither NAT nor a firewall lies between.
func (t *Traversal) Path(vtep netip.Addr) (path Path, ok bool) {
	if p := t.peerTable()[vtep]; p != nil {
		path = *p.status.Load()
	}
	if !t.Crosses(vtep) && !path.Detour {
		return Path{}, false
	}
	return t.withRelay(vtep, path), true
}

// Paths returns the paths to all nodes behind NAT and all that answer probes, by VTEP.
func (t *Traversal) Paths() map[netip.Addr]Path {
	peers := t.peerTable()
	paths := make(map[netip.Addr]Path, len(peers))
	for vtep, p := range peers {
		path := *p.status.Load()
		if p.crosses || path.Detour {
			path = t.withRelay(vtep, path)
		}
		paths[vtep] = path
	}
	return paths
}

// withRelay adds the relay to a path that is not direct.
func (t *Traversal) withRelay(vtep netip.Addr, path Path) Path {
	if path.State == Direct {
		return path
	}
	by, rtt, ok := t.relay.Reaches(vtep)
	switch {
	case ok:
		path.Relay, path.RTT = by, rtt
	case path.Resting:
		path.State = Idle
	case path.State == TCPRelay:
		path.State = None
	}
	return path
}

// publish describes an awake path for other goroutines.
func (t *Traversal) publish(p *peer, now time.Time) {
	was := p.status.Load()
	path := Path{State: TCPRelay, Detour: p.native != nil && p.native.detour}
	path.VXLANBlocked = !p.sealsAll() && p.native.vxlan.blocked
	if r := p.inUse(); r != nil {
		path.describe(p, r, now)
	}
	if path.State != Direct && p.sealsAll() && !encap.IsNodeAddr(p.vtep) {
		s := &p.search
		searched := s.tries > int(blockedAfter/searchDelay) && now.Sub(s.candidatesAt) < maxSearchDelay+checkTime
		conclusive := was.UDPBlocked || searched
		path.UDPBlocked = p.best(false, now) == nil && conclusive
	}
	if path != *was {
		p.status.Store(&path)
	}
}

// describe fills in the route that carries the packets.
func (path *Path) describe(p *peer, r *route, now time.Time) {
	switch {
	case r.via.Relayed:
		path.State = UDPRelay
	case r.via.Native && r.silence(now) > pingLifetime:
		path.State = None
	case r.lastAnswer.IsZero():
		path.State = Idle // not measured yet
	default:
		path.State, path.Direct, path.RTT = Direct, r.via.To, r.rtt
	}
	if r.mtu.size != 0 {
		path.datagram = r.mtu.size
		path.MTU = r.mtu.size + encap.UDPOverhead(r.via.To.Addr().Is6())
		path.Narrow = r.mtu.size < p.need(r)
	}
}
