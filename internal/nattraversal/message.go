package nattraversal

import (
	"encoding/binary"
	"net/netip"
)

// Messages about paths. They are sealed with VNI 0; docs/contributing/protocol.md has their format.
const (
	kindPing   = 1 // ID 8, zeros: answer to where this came from
	kindPong   = 2 // ID 8, address and port 18 from which the ping came; zeros: via a relay
	kindCall   = 3 // candidates, 18 each: send pings there, and answer with yours
	kindGossip = 4 // an IPv6 packet of gossip
	// VTEP address 16, then session indexes, 3 each: forward such datagrams to the VTEP; and the
	// relay's answer that it does.
	kindRelayRequest  = 5
	kindRelayResponse = 6
	kindNativePing    = 7  // as kindPing: answer from a source port to the sender's VTEP
	kindCandidates    = 8  // as kindCall, but needs no answer
	kindVXLANPing     = 12 // as kindNativePing, but ping and pong travel inside VXLAN

	// These are not sealed, and travel as relay.Path.
	kindSite        = 9  // public addresses, 16 each: a node that has one of them too is on the sender's LAN
	kindEchoRequest = 10 // empty: answer, to show that a relay works
	kindEchoReply   = 11

	idLen       = 8
	addrLen     = 16
	addrPortLen = 18
	// maxCandidates limits the addresses of one node that others send pings to.
	maxCandidates = 8
	indexLen      = 3
	// maxIndexes is the number of cipher policies, each of which has a session.
	maxIndexes = 3
	// maxSiteAddrs limits the addresses of kindSite.
	maxSiteAddrs = 4
)

func appendAddrPort(b []byte, ap netip.AddrPort) []byte {
	if !ap.IsValid() {
		return append(b, make([]byte, addrPortLen)...)
	}
	a := ap.Addr().As16()
	return binary.BigEndian.AppendUint16(append(b, a[:]...), ap.Port())
}

// parseAddrPort returns an invalid address for zeros.
func parseAddrPort(b []byte) netip.AddrPort {
	a, port := netip.AddrFrom16([16]byte(b)).Unmap(), binary.BigEndian.Uint16(b[16:])
	if port == 0 || a.IsUnspecified() {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(a, port)
}

// putPing returns a ping of a size, which is at least that of its ID.
func putPing(kind byte, id uint64, size int) []byte {
	b := make([]byte, max(size, 1+idLen))
	b[0] = kind
	binary.BigEndian.PutUint64(b[1:], id)
	return b
}

func putPong(id []byte, reflexive netip.AddrPort) []byte {
	return appendAddrPort(append([]byte{kindPong}, id[:idLen]...), reflexive)
}

func putCandidates(kind byte, candidates []netip.AddrPort) []byte {
	b := []byte{kind}
	for _, c := range candidates {
		b = appendAddrPort(b, c)
	}
	return b
}

// parseCandidates returns the candidates to which a ping may go.
func parseCandidates(b []byte) (list []netip.AddrPort) {
	for ; len(b) >= addrPortLen && len(list) < maxCandidates; b = b[addrPortLen:] {
		c := parseAddrPort(b)
		if c.IsValid() && !c.Addr().IsMulticast() && !c.Addr().IsLoopback() && c.Port() >= 1024 {
			list = append(list, c)
		}
	}
	return list
}

func putRelayMessage(kind byte, vtep netip.Addr, indexes []uint32) []byte {
	a := vtep.As16()
	b := append([]byte{kind}, a[:]...)
	for _, i := range indexes {
		b = append(b, byte(i>>16), byte(i>>8), byte(i))
	}
	return b
}

func parseRelayMessage(b []byte) (vtep netip.Addr, indexes []uint32, ok bool) {
	if len(b) < addrLen+indexLen || (len(b)-addrLen)%indexLen != 0 || len(b) > addrLen+maxIndexes*indexLen {
		return vtep, nil, false
	}
	vtep = netip.AddrFrom16([16]byte(b)).Unmap()
	for b = b[addrLen:]; len(b) > 0; b = b[indexLen:] {
		indexes = append(indexes, uint32(b[0])<<16|uint32(b[1])<<8|uint32(b[2]))
	}
	return vtep, indexes, true
}

func putSite(addrs []netip.Addr) []byte {
	b := []byte{kindSite}
	for _, addr := range addrs {
		a := addr.As16()
		b = append(b, a[:]...)
	}
	return b
}

func parseSite(b []byte) (list []netip.Addr) {
	for ; len(b) >= addrLen && len(list) < maxSiteAddrs; b = b[addrLen:] {
		list = append(list, netip.AddrFrom16([16]byte(b)).Unmap())
	}
	return list
}
