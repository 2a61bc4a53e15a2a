package dataplane

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

var (
	segmentKinds = map[string]uint16{
		"SYN": encap.TCPFlagSYN, "SYN-ACK": encap.TCPFlagSYN | encap.TCPFlagACK, "ACK": encap.TCPFlagACK,
		"RST": encap.TCPFlagRST, "RST-ACK": encap.TCPFlagRST | encap.TCPFlagACK,
	}
	protocolKinds = map[string]uint8{"udp": encap.ProtocolUDP, "igmp": lan.ProtocolIGMP, "gre": 47}
)

// build returns the packet for a text "KIND FROM > TO [SIZE]". Its kind is a key of one of the maps above, or "ask" or
// "answer" for ARP and neighbour discovery, or "icmp6/TYPE". IPv4 has DF and the ID 0.
func build(text string) []byte {
	kind, from, to, size := parseText(text)
	if flags, ok := segmentKinds[kind]; ok {
		return encap.NewTCPSegment(from, to, flags, 0, 1, 0)
	}
	if kind == "ask" || kind == "answer" {
		return neighbourPacket(kind == "answer", encap.EndpointMAC(from.Addr()), from.Addr(), to.Addr())
	}
	b, protocol := make([]byte, size), cmp.Or(protocolKinds[kind], encap.ProtocolICMPv6)
	if from.Addr().Is4() {
		encap.PutIPv4(b, from.Addr(), to.Addr(), protocol, size-encap.IPv4HeaderLen)
	} else {
		encap.PutIPv6(b, from.Addr(), to.Addr(), protocol, 64, size-encap.IPv6HeaderLen)
	}
	ip := must(encap.ParseIP(b))
	switch payload := ip.Payload(); protocol {
	case encap.ProtocolUDP:
		for i := encap.UDPHeaderLen; i < len(payload); i++ {
			payload[i] = byte(i)
		}
		binary.BigEndian.PutUint32(payload, uint32(from.Port())<<16|uint32(to.Port()))
		encap.UDP(payload).SetLength(len(payload))
		encap.UDP(payload).SetChecksum(encap.Checksum(payload, ip.PseudoSum(len(payload))))
	case encap.ProtocolICMPv6:
		must(fmt.Sscanf(kind, "icmp6/%d", &payload[0]))
		binary.BigEndian.PutUint16(payload[2:], encap.Checksum(payload, ip.PseudoSum(len(payload))))
	}
	return b
}

func parseText(text string) (kind string, from, to netip.AddrPort, size int) {
	end := func(word string) netip.AddrPort {
		if addr, err := netip.ParseAddr(word); err == nil {
			return netip.AddrPortFrom(addr, 0)
		}
		return endOf(word)
	}
	words := strings.Fields(text + " 64")
	return words[0], end(words[1]), end(words[3]), must(strconv.Atoi(words[4]))
}

// buildFrame is build with the usual Ethernet header.
func buildFrame(text string) []byte {
	kind, from, to, _ := parseText(text)
	dst := encap.EndpointMAC(to.Addr())
	if kind == "ask" || to.Addr().IsMulticast() {
		dst = groupMAC(to.Addr())
	}
	return framed(dst, encap.EndpointMAC(from.Addr()), build(text))
}

func inVXLAN(frame []byte) []byte {
	header := make([]byte, encap.VXLANHeaderLen)
	encap.PutVXLAN(header, rigVNI)
	return append(header, frame...)
}

func describeFrame(frame []byte) string {
	_, _, etherType, payload, _ := encap.ParseEthernet(frame)
	if a, err := encap.ParseARP(payload); err == nil && etherType == encap.EtherTypeARP {
		return fmt.Sprintf("%s %s > %s", map[bool]string{true: "ask", false: "answer"}[a.Op == encap.ARPRequest], a.Sender, a.Target)
	}
	if len(payload) == 0 || etherType != (encap.IP{Packet: payload}).EtherType() {
		return fmt.Sprintf("damaged %x", frame)
	}
	return describe(payload)
}

// describe is the reverse of build for IP, without the size. It verifies the checksums.
func describe(b []byte) string {
	ip, err := encap.ParseIP(b)
	if err != nil || !ip.Is6() && !encap.IPv4(b).ChecksumOK() {
		return fmt.Sprintf("damaged %x", b)
	}
	if ip.IsFragment() {
		return fmt.Sprintf("fragment %d+%d %s > %s", ip.FragmentOffset, len(ip.Payload()), ip.Src(), ip.Dst())
	}
	if ns, err := encap.ParseNS(ip); err == nil {
		return fmt.Sprintf("ask %s > %s", ns.Src, ns.Target)
	}
	if na, err := encap.ParseNA(ip); err == nil {
		return fmt.Sprintf("answer %s > %s", na.Target, ip.Dst())
	}
	kind, payload := keyOf(protocolKinds, ip.Protocol), ip.Payload()
	switch {
	case ip.Protocol == encap.ProtocolTCP:
		kind = keyOf(segmentKinds, encap.TCP(payload).Flags())
	case ip.Protocol == encap.ProtocolICMP && encap.Checksum(payload, 0) == 0:
		kind = fmt.Sprintf("icmp/%d/%d", payload[0], payload[1])
	case ip.Protocol == encap.ProtocolICMPv6 && encap.Checksum(payload, ip.PseudoSum(len(payload))) == 0:
		kind = fmt.Sprintf("icmp6/%d", payload[0])
	}
	if src, dst, ok := ip.Ports(); ok && (ip.TransportChecksumOK() || pkt.PartialChecksum(ip) >= 0) {
		return fmt.Sprintf("%s %s > %s", kind, netip.AddrPortFrom(ip.Src(), src), netip.AddrPortFrom(ip.Dst(), dst))
	}
	return fmt.Sprintf("%s %s > %s", kind, ip.Src(), ip.Dst())
}

func keyOf[V comparable](kinds map[string]V, value V) string {
	for kind, v := range kinds {
		if v == value {
			return kind
		}
	}
	return fmt.Sprint(value)
}

// times returns n copies of a packet or an event.
func times(n int, text string) []string { return slices.Repeat([]string{text}, n) }

// Packets between the usual port of a rig and the endpoint on n2.
const (
	udpOut = "udp 10.0.0.2:1000 > 10.0.0.20:80"
	udpIn  = "udp 10.0.0.20:80 > 10.0.0.2:1000"
)
