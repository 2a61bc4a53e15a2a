package clientaddr

import (
	"encoding/binary"
	"net/netip"

	"github.com/ovnd/ovnd/encap"
)

// This file reads and writes the IPv4 option that names the client of a published port (docs/contributing/protocol.md).
// A load balancer adds it to each SYN and each datagram for a service with ovnd.client-address=keep. A TCP option would
// not serve UDP, and a SYN has no room for an IPv6 address and a port.

// FirstOptionPort is the lowest source port of a packet with the option. The lower ones are for the NAT of proxied VIPs.
const FirstOptionPort = 18000

const (
	kind   = 30 // for experiments (RFC 4727 §2.5); it is not copied into later fragments
	addrAt = 4  // after the kind, the length and the port
)

// NewOption returns the option for a client, or nil for the zero value.
func NewOption(client netip.AddrPort) []byte {
	if !client.IsValid() {
		return nil
	}
	option := append(make([]byte, addrAt, addrAt+16), client.Addr().AsSlice()...)
	option[0], option[1] = kind, byte(len(option))
	binary.BigEndian.PutUint16(option[2:], client.Port())
	return option
}

// HasOption reports whether an IP packet claims to name a client. The packet may be truncated.
func HasOption(packet []byte) bool {
	return len(packet) > encap.IPv4HeaderLen && packet[0]>>4 == 4 &&
		encap.IPv4(packet).HeaderLen() > encap.IPv4HeaderLen && packet[encap.IPv4HeaderLen] == kind
}

// ParseOption returns the client that an IP packet names. It verifies the header's checksum, the only one that covers the option.
func ParseOption(packet encap.IPv4) (client netip.AddrPort, ok bool) {
	if !HasOption(packet) || len(packet) < packet.HeaderLen() || !packet.ChecksumOK() {
		return client, false
	}
	option := packet[encap.IPv4HeaderLen:packet.HeaderLen()]
	addr, ok := netip.AddrFromSlice(option[addrAt:])
	return netip.AddrPortFrom(addr.Unmap(), binary.BigEndian.Uint16(option[2:])), ok && int(option[1]) == len(option)
}

// PutOption writes an option into a packet that has room for it after the fixed header, and completes that header.
func PutOption(packet encap.IPv4, option []byte) {
	copy(packet[encap.IPv4HeaderLen:], option)
	packet[0] = 4<<4 | byte(encap.IPv4HeaderLen+len(option))/4
	packet.SetTotalLen(len(packet))
	packet.UpdateChecksum()
}

// AppendOption appends to b a copy of a packet without options, with the option added.
func AppendOption(b []byte, packet encap.IPv4, option []byte) []byte {
	at := len(b)
	b = append(append(append(b, packet[:encap.IPv4HeaderLen]...), option...), packet.Payload()...)
	PutOption(b[at:], option)
	return b
}
