package directory

import (
	"fmt"
	"net/netip"
	"strings"
)

// A SealMode says with which other nodes a node seals the packets of plain networks. Through NAT and on the
// ingress network it always does. The zero value seals with none, and is that of versions without this choice.
type SealMode uint8

const (
	// SealPublic seals unless both underlay addresses are private, or the other node has SealNone.
	SealPublic SealMode = iota + 1
	// SealAll seals with every node that can.
	SealAll
	// SealNone seals only with nodes that have SealAll.
	SealNone
)

var sealModes = [...]string{SealPublic: "public", SealAll: "all", SealNone: "none"}

// ParseSealMode parses "public", "all" or "none". The empty text means SealPublic.
func ParseSealMode(text string) (SealMode, error) {
	if text == "" {
		return SealPublic, nil
	}
	for mode, name := range sealModes {
		if strings.EqualFold(text, name) {
			return SealMode(mode), nil
		}
	}
	return 0, fmt.Errorf(`%q: want "public", "all" or "none"`, text)
}

// Features returns the bits by which a node announces m.
func (m SealMode) Features() Features {
	return [...]Features{SealPublic: FeatureSeal, SealAll: FeatureSeal | FeatureSealAll, SealNone: FeatureSeal | FeatureSealNone}[m]
}

// IsPrivate reports whether an underlay address is one of RFC 1918, unique local, loopback or link-local.
func IsPrivate(a netip.Addr) bool { return a.IsPrivate() || a.IsLoopback() || a.IsLinkLocalUnicast() }

// A Sealing says how the packets of a plain network travel between this node and a peer.
type Sealing uint8

const (
	// Clear is VXLAN, as this node's mode has it.
	Clear Sealing = iota
	// Sealed is sealed in both directions. The peer's VXLAN is refused.
	Sealed
	// AwaitsKey is for a peer whose identity gossip has not brought yet. Packets wait.
	AwaitsKey
	// Exposed is VXLAN although this node would seal: the peer cannot, or has SealNone.
	Exposed
	// AwaitsProbe is Clear, but gossip has not brought the peer's current identity. Without that no
	// probe can show whether the way to its private address is private too.
	AwaitsProbe
)

// A PeerSealing is the sealing with one peer.
type PeerSealing struct {
	Sealing
	NodeID string // if its identity is known
}

// Sealings returns the sealing with the peers and external VTEPs of a plain network, for a node with a VTEP and a
// mode. Those that are Clear are left out. Both ends come to the same result.
//
// The ingress network also carries the requests for services on encrypted networks. So it is sealed with every node that
// can seal, whatever the modes, and waits for a node that may be able to.
func (s *Snapshot) Sealings(self netip.Addr, mode SealMode) map[netip.Addr]PeerSealing {
	if mode == 0 {
		return nil
	}
	wanted := func(peer netip.Addr) bool {
		return mode == SealAll || mode == SealPublic && (!IsPrivate(self) || !IsPrivate(peer))
	}
	always := mode == SealAll || s.Ingress
	all, identities := make(map[netip.Addr]PeerSealing), s.identitiesOfPeers()
	for addr := range s.Peers {
		id, known := identities[addr]
		switch {
		case addr == self:
		case known && id.Features.Has(FeatureSeal) && (always || id.Features.Has(FeatureSealAll) || wanted(addr) && !id.Features.Has(FeatureSealNone)):
			all[addr] = PeerSealing{Sealed, id.NodeID}
		case s.Ingress && s.awaitsIdentity(addr, id, known):
			all[addr] = PeerSealing{Sealing: AwaitsKey}
		case !wanted(addr) && mode == SealPublic && s.awaitsIdentity(addr, id, known):
			all[addr] = PeerSealing{Sealing: AwaitsProbe}
		case !wanted(addr):
		case known || s.lacksIdentity(addr):
			all[addr] = PeerSealing{Exposed, id.NodeID}
		default:
			all[addr] = PeerSealing{Sealing: AwaitsKey}
		}
	}
	for _, v := range s.StaticVTEPs {
		if wanted(v.VTEP) && all[v.VTEP].Sealing != Sealed {
			all[v.VTEP] = PeerSealing{Sealing: Exposed}
		}
	}
	return all
}

// identitiesOfPeers returns the identities by the addresses in Peers. The record of an earlier run at an address
// counts until that of the present one arrives, but only for sealing.
func (s *Snapshot) identitiesOfPeers() map[netip.Addr]Identity {
	byAddr, byName := make(map[netip.Addr]Identity, len(s.Identities)), make(map[string]Identity, len(s.Identities))
	for _, id := range s.Identities {
		byName[id.Name] = id
		name, was := s.Peers[id.VTEP], byAddr[id.VTEP]
		if !s.isLegacy(name) && (name == "" || id.Features.Has(FeatureSeal)) && id.NodeID > was.NodeID {
			byAddr[id.VTEP] = id
		}
	}
	for addr, name := range s.Peers {
		if id, ok := byName[name]; ok {
			byAddr[addr] = id
		}
	}
	return byAddr
}

func (s *Snapshot) isLegacy(name string) bool { return IsDocker(name) || s.Legacy[name] }

// awaitsIdentity reports whether a peer's present run has yet to announce its identity. id is the known one.
func (s *Snapshot) awaitsIdentity(addr netip.Addr, id Identity, known bool) bool {
	if s.lacksIdentity(addr) {
		return false
	}
	name := s.Peers[addr]
	outdated := name != "" && name != id.Name
	return !known || outdated
}

// lacksIdentity reports whether a peer will announce none. A VTEP without a name may be that of any node whose
// data path has an address of its own.
func (s *Snapshot) lacksIdentity(addr netip.Addr) bool {
	if name := s.Peers[addr]; name != "" {
		return s.isLegacy(name)
	}
	return len(s.Legacy) > 0
}
