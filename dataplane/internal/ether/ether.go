// Package ether converts between the frames of a sandbox's Ethernet device and the super-packets of the switch, without
// copying the packet:
//
//	device   metadata │ Ethernet header │ IP packet
//	switch                     metadata │ IP packet
//
// The offsets in the metadata count from the first byte after it, so they change too.
package ether

import (
	"encoding/binary"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

const (
	// HeaderLen is the size in bytes of a frame's metadata and Ethernet header.
	HeaderLen = pkt.MetaLen + encap.EthernetHeaderLen
	// MaxFrame is the size in bytes of the largest frame.
	MaxFrame = HeaderLen + pkt.MaxIP

	typeOffset = HeaderLen - 2
	// maxSegments limits the wire packets of a super-packet, which a raw socket could make one byte each. With the
	// smallest segments that TCP_MAXSEG allows, there are 860.
	maxSegments = 1024
)

// Type returns the EtherType of a frame, or 0 if the frame has nothing after its header.
func Type(frame []byte) uint16 {
	if len(frame) <= HeaderLen {
		return 0
	}
	return binary.BigEndian.Uint16(frame[typeOffset:])
}

// Addrs are the MACs of a frame.
type Addrs struct{ Dst, Src encap.MAC }

// AddrsOf returns the MACs of a frame, or zeros if it is too short.
func AddrsOf(frame []byte) Addrs {
	if len(frame) < HeaderLen {
		return Addrs{}
	}
	return Addrs{Dst: encap.MAC(frame[pkt.MetaLen:]), Src: encap.MAC(frame[pkt.MetaLen+len(encap.MAC{}):])}
}

// Clear prepares memory of at least [HeaderLen] bytes for a read. With NET_ADMIN, a container can enlarge the metadata of
// its device (TUNSETVNETHDRSZ), and older kernels then skip that part of the memory. It would pass for the container's
// packet, although it is what another port has sent. After Clear such a frame has no valid type.
func Clear(memory []byte) { memory[typeOffset] = 0 }

// Strip removes the Ethernet header of a frame, in place. It returns nil unless the frame has an IP packet and valid
// metadata. A raw socket can write any bytes, and can set all fields of the metadata.
func Strip(frame []byte) []byte {
	if t := Type(frame); t != encap.EtherTypeIPv4 && t != encap.EtherTypeIPv6 {
		return nil
	}
	m, packet := pkt.ParseMeta(frame), frame[HeaderLen:]
	m.HeaderLen -= min(m.HeaderLen, encap.EthernetHeaderLen)
	if m.Flags&pkt.NeedsChecksum != 0 {
		if m.CsumStart < encap.EthernetHeaderLen {
			return nil
		}
		m.CsumStart -= encap.EthernetHeaderLen
	}
	if m.GSO != pkt.GSONone && len(packet) > maxSegments*int(m.GSOSize) {
		return nil
	}
	if m.GSO == pkt.GSONone && m.Flags&pkt.NeedsChecksum != 0 && !completeOtherChecksum(&m, packet) {
		return nil
	}
	stripped := frame[encap.EthernetHeaderLen:]
	m.Put(stripped)
	return stripped
}

// completeOtherChecksum completes a partial checksum unless it is the packet's own, of TCP or UDP. Tunnels have such
// checksums. But the metadata may also point at an address or a port, which must not change after the switch has checked
// them. It returns false if the packet or the offsets are invalid.
func completeOtherChecksum(m *pkt.Meta, packet []byte) bool {
	ip, err := encap.ParseIP(packet)
	if err != nil {
		return false
	}
	isTCP := ip.Protocol == encap.ProtocolTCP && m.CsumOffset == encap.TCPChecksumOffset
	isUDP := ip.Protocol == encap.ProtocolUDP && m.CsumOffset == encap.UDPChecksumOffset
	if (isTCP || isUDP) && int(m.CsumStart) == ip.Transport && !ip.IsFragment() {
		return true
	}
	err = encap.CompleteChecksum(ip.Packet, int(m.CsumStart), int(m.CsumOffset))
	*m = pkt.Meta{}
	return err == nil
}

// A Header takes the place of a super-packet's metadata in a write to an Ethernet device.
type Header [HeaderLen]byte

// Put makes h the header for a super-packet, of which it reads only the metadata and the IP version.
func (h *Header) Put(super []byte, dst, src encap.MAC) {
	m := pkt.ParseMeta(super)
	if m.Flags&pkt.NeedsChecksum != 0 {
		m.CsumStart += encap.EthernetHeaderLen
	}
	if m.HeaderLen != 0 {
		m.HeaderLen += encap.EthernetHeaderLen
	}
	m.Put(h[:])
	etherType := encap.EtherTypeIPv4
	if super[pkt.MetaLen]>>4 == 6 {
		etherType = encap.EtherTypeIPv6
	}
	encap.PutEthernet(h[pkt.MetaLen:], dst, src, etherType)
}
