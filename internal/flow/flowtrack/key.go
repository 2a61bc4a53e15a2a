package flowtrack

import (
	"encoding/binary"
	"math/bits"
	"net/netip"

	"github.com/ovnd/ovnd/encap"
)

// A Direction says which end has sent a packet. It can index an array of two.
type Direction uint8

// The directions.
const (
	Out Direction = iota // from the local end
	In                   // to the local end
)

// Reverse returns the direction of an answer.
func (d Direction) Reverse() Direction { return 1 - d }

// A Key identifies a flow in both directions. It has no padding and no pointer, so a map hashes it in one piece.
type Key struct {
	local, remote         words
	LocalPort, RemotePort uint16 // 0 for other protocols than TCP and UDP
	Protocol              uint8
	is6                   bool
	// Tag is for a table that has several entries for the same ends. This package leaves it 0.
	Tag uint16
}

// words hold an IP address. An IPv4 address is in the low 32 bits.
type words struct{ high, low uint64 }

// SetPacket makes k the key of the flow of p. It fills k in place, because copying a Key would cost more than filling it.
func (k *Key) SetPacket(p *Parsed, dir Direction) {
	var src, dst words
	var srcPort, dstPort uint16
	b, is6 := p.Packet, p.Is6()
	if is6 {
		src = words{binary.BigEndian.Uint64(b[8:]), binary.BigEndian.Uint64(b[16:])}
		dst = words{binary.BigEndian.Uint64(b[24:]), binary.BigEndian.Uint64(b[32:])}
	} else {
		both := binary.BigEndian.Uint64(b[12:20])
		src.low, dst.low = both>>32, uint64(uint32(both))
	}
	if p.startsWithPorts() {
		both := binary.BigEndian.Uint32(b[p.Transport:])
		srcPort, dstPort = uint16(both>>16), uint16(both)
	}
	if dir == In {
		src, dst = dst, src
		srcPort, dstPort = dstPort, srcPort
	}
	k.local, k.remote = src, dst
	k.LocalPort, k.RemotePort = srcPort, dstPort
	k.Protocol, k.is6 = p.Protocol, is6
	k.Tag = 0
}

// DatagramKey returns a key that all fragments of one datagram share (RFC 791 §3.2, RFC 8200 §4.5). Their
// identification takes the place of the ports. ok is false if IPv6's fragment header follows other extension headers.
func (p *Parsed) DatagramKey() (k Key, ok bool) {
	const fragmentHeader, idAt = 44, encap.IPv6HeaderLen + 4
	k.SetPacket(p, Out)
	switch b := p.Packet; {
	case !p.Is6():
		k.LocalPort, k.RemotePort = 0, encap.IPv4(b).ID()
	case encap.IPv6(b).NextHeader() == fragmentHeader && len(b) >= idAt+4:
		k.LocalPort, k.RemotePort = binary.BigEndian.Uint16(b[idAt:]), binary.BigEndian.Uint16(b[idAt+2:])
	default:
		return k, false
	}
	return k, true
}

// KeyOf returns the key of a flow between two ends of one IP version.
func KeyOf(protocol uint8, local, remote netip.AddrPort) Key {
	return Key{
		local: wordsOf(local.Addr()), remote: wordsOf(remote.Addr()), LocalPort: local.Port(), RemotePort: remote.Port(),
		Protocol: protocol, is6: local.Addr().Is6(),
	}
}

func wordsOf(a netip.Addr) words {
	b := a.As16()
	if a.Is4() {
		return words{low: uint64(binary.BigEndian.Uint32(b[12:]))}
	}
	return words{binary.BigEndian.Uint64(b[:8]), binary.BigEndian.Uint64(b[8:])}
}

// Local returns the local end.
func (k *Key) Local() netip.AddrPort { return netip.AddrPortFrom(k.addr(k.local), k.LocalPort) }

// Remote returns the remote end.
func (k *Key) Remote() netip.AddrPort { return netip.AddrPortFrom(k.addr(k.remote), k.RemotePort) }

func (k *Key) addr(w words) netip.Addr {
	var b [16]byte
	binary.BigEndian.PutUint64(b[:8], w.high)
	binary.BigEndian.PutUint64(b[8:], w.low)
	if k.is6 {
		return netip.AddrFrom16(b)
	}
	return netip.AddrFrom4([4]byte(b[12:]))
}

// ClearLocalAddr sets the local address to the unspecified one.
func (k *Key) ClearLocalAddr() { k.local = words{} }

// IsTCP reports whether the flow is a TCP connection.
func (k *Key) IsTCP() bool { return k.Protocol == encap.ProtocolTCP }

// Hash mixes the key with a seed.
func (k *Key) Hash(seed uint64) uint32 {
	ports := uint64(k.LocalPort)<<48 | uint64(k.RemotePort)<<32
	h := mix(seed ^ ports ^ k.remote.low)
	h = mix(h ^ uint64(k.Tag)<<48 ^ uint64(k.Protocol)<<32 ^ k.local.low)
	h = mix(h ^ k.remote.high ^ bits.RotateLeft64(k.local.high, 32))
	return uint32(h>>32) ^ uint32(h)
}

func mix(x uint64) uint64 {
	high, low := bits.Mul64(x, 0x9e3779b97f4a7c15)
	return high ^ low
}
