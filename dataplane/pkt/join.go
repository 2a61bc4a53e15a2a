package pkt

import (
	"encoding/binary"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
)

/* Generic receive offload (GRO)

Each write to a TUN device is a pass through the receiver's network stack, which is too slow for every wire packet
of a bulk flow. So a Joiner collects consecutive packets of a flow, and writes them as one super-packet. It copies
nothing. The super-packet is a list of pieces that point into the caller's buffers:

	| metadata | headers | payload |    | payload |    | payload |
	  first packet                        second         last, which may be shorter

The first packet's headers are changed in place to describe the whole. Appending any payload of the same flow would
be wrong, because three things must stay true:

  - No information is lost. The receiver sees only the first headers, and may split the super-packet again. So all
    headers must be equal except for the fields that splitting computes, and only the last payload may be shorter.
  - Damage stays visible. The kernel does not verify the checksum of a super-packet, so the Joiner verifies each
    packet that it joins. It passes a damaged packet on alone, for the receiver to drop. A partial checksum, which
    covers only the pseudo-header, cannot be verified and is accepted: see PartialChecksum.
  - A flow keeps its order. Before a packet that cannot be appended, the flow's waiting super-packet is written.
    Different flows may overtake each other. A packet with another length of IP headers counts as a different flow.

There is no timer. A super-packet is written when it is complete, when its slot is needed, or when the caller
flushes. A pure acknowledgment waits in a slot too, where a later one may replace it (ack.go).

For speed the code reads headers by these byte offsets:

	IPv4                             IPv6                                      TCP
	0      version, header length    0:4   version, traffic class, flow label  0:4    ports, as in UDP
	1      TOS                       4:6   payload length                      4:8    sequence number
	2:4    total length              6     next header                         8:12   acknowledgment number
	4:6    identification            7     hop limit                           12     data offset
	6:8    flags, fragment offset    8:40  addresses                           13     flags
	8      TTL                                                                 14:16  window
	9      protocol                                                            20:    options
	12:20  addresses

A comparison of the form string(a) == string(b) does not allocate. */

const (
	// maxFlows is how many flows are joined at the same time: small packets of
	// several flows come mixed.
	maxFlows = 16
	// maxPackets is the largest number of wire packets in a super-packet, as in the
	// kernel's UDP_GRO.
	maxPackets = 64
)

// A Writer writes super-packets to a TUN device.
type Writer interface {
	// WriteSuper writes one super-packet in pieces; the first begins with the
	// metadata. It stands for a number of wire packets with size bytes in all. The
	// slice pieces is lent, the bytes are valid until the end of [Joiner.Flush].
	WriteSuper(pieces []Iovec, packets, size int)
	// JoinsUDP reports whether the writer accepts UDP super-packets (USO), which TUN
	// devices do from Linux 6.2 on. It must accept TCP super-packets.
	JoinsUDP() bool
}

// A Joiner joins consecutive packets of a flow to super-packets, as Linux's GRO does: TCP segments, or UDP datagrams
// of one size. Packets of a flow stay in order. A packet with a wrong checksum is passed on unchanged. Of consecutive
// pure acknowledgments only the last is passed on.
//
// A Joiner is for one goroutine, and does not allocate.
type Joiner struct {
	flows [maxFlows]*flow // the first n are in use
	n     int
	last  int // index of the last packet's flow; n or more if that flow was written
}

// A flow is a super-packet that grows.
type flow struct {
	dst       Writer
	meta      []byte    // room for the metadata, before the first packet
	ip        encap.IP  // the first packet
	headerLen int       // of IP and transport
	size      int       // payload bytes of the first packet
	total     int       // bytes of the super-packet
	wire      int       // bytes of the wire packets
	count     int       // of the wire packets
	next      uint32    // TCP sequence number that the next packet must have
	lastID    uint16    // IPv4 identification of the last packet
	pseudo    encap.Sum // of the pseudo-header without length
	tcp       bool      // or else UDP
	verified  bool      // the first packet's checksums are correct
	push      bool      // the last packet has PSH
	short     bool      // the last packet is shorter than the first
	// acknowledges means that this is a pure acknowledgment, and count is how many
	// it replaces.
	acknowledges bool
	pieces       [maxPackets]Iovec
}

// NewJoiner returns a Joiner without packets.
func NewJoiner() *Joiner {
	j := &Joiner{}
	flows := new([maxFlows]flow)
	for i := range flows {
		j.flows[i] = &flows[i]
	}
	return j
}

// Add adds the packet ip for dst. frame begins with [MetaLen] bytes that Add may
// overwrite, followed by the packet. It must not change until [Joiner.Flush]. partial
// is set if the transport checksum is partial.
func (j *Joiner) Add(dst Writer, frame []byte, ip encap.IP, partial bool) {
	headerLen, ack := joinable(&ip), acknowledges(&ip)
	if i := j.find(dst, &ip); i >= 0 {
		f := j.flows[i]
		j.last = i
		if ack && f.supersede(frame, &ip, partial) {
			return
		}
		if headerLen > 0 && f.append(ip.Packet, headerLen, partial) {
			if f.complete() {
				j.remove(i)
			}
			return
		}
		j.remove(i) // the packet must not overtake the waiting ones of its flow
	}
	if j.n == maxFlows {
		j.remove(0)
	}
	// The packet starts in the first free slot, but keeps that slot only if it waits for further packets.
	f := j.flows[j.n]
	f.start(dst, frame, &ip, headerLen)
	f.acknowledges = ack
	if ack {
		// start sets these only for a joinable packet, but supersede needs them to verify checksums.
		f.tcp, f.pseudo = true, ip.PseudoSum(0)
		j.last = j.n
		j.n++
		return
	}
	mayGrow := headerLen != 0 && !f.complete()
	if mayGrow && ip.Protocol == encap.ProtocolUDP {
		mayGrow = dst.JoinsUDP()
	}
	if !mayGrow {
		j.last = maxFlows
		f.write()
		return
	}
	j.last = j.n
	j.n++
}

// Extend is a fast [Joiner.Add] for a packet that continues the previous one: the
// next TCP segment of the same flow. Otherwise it does nothing and returns false. b
// must not change until [Joiner.Flush].
func (j *Joiner) Extend(b []byte, partial bool) bool {
	if j.last >= j.n || !j.flows[j.last].extend(b, partial) {
		return false
	}
	if j.flows[j.last].complete() {
		j.remove(j.last)
	}
	return true
}

// Flush writes all super-packets that are not complete yet.
func (j *Joiner) Flush() {
	for _, f := range j.flows[:j.n] {
		f.write()
	}
	j.n = 0
}

// remove writes flow i and frees its slot. Another flow may move to index i.
func (j *Joiner) remove(i int) {
	j.flows[i].write()
	j.n--
	j.flows[i], j.flows[j.n] = j.flows[j.n], j.flows[i]
	j.last = maxFlows
}

// find returns the flow that ip belongs to, -1 if there is none.
func (j *Joiner) find(dst Writer, ip *encap.IP) int {
	if j.last < j.n && j.flows[j.last].matches(dst, ip) {
		return j.last
	}
	for i, f := range j.flows[:j.n] {
		if f.matches(dst, ip) {
			return i
		}
	}
	return -1
}

// The rest of this file runs for each packet of a bulk transfer. It reads bytes
// directly, because with the types of package encap it would take half as long again.

func (f *flow) matches(dst Writer, ip *encap.IP) bool { return f.dst == dst && sameFlow(&f.ip, ip) }

// sameFlow compares addresses, protocol and ports.
func sameFlow(p, q *encap.IP) bool {
	a, b, at := p.Packet, q.Packet, q.Transport
	if p.Protocol != q.Protocol || p.Transport != at || a[0] != b[0] || len(b) < at+4 {
		return false
	}
	if b[0]>>4 == 6 {
		return string(a[8:40]) == string(b[8:40]) && string(a[at:at+4]) == string(b[at:at+4])
	}
	return string(a[12:20]) == string(b[12:20]) && string(a[at:at+4]) == string(b[at:at+4])
}

// joinable returns the length of the IP and transport headers if a packet may be joined with others, and otherwise 0.
// Fragments, packets with IP options or extension headers, and packets without payload are not joined. The exception
// is the option that names the client of a datagram. joinable does not verify checksums.
func joinable(ip *encap.IP) (headerLen int) {
	b, at := ip.Packet, ip.Transport
	if b[0]>>4 == 6 {
		if at != encap.IPv6HeaderLen {
			return 0
		}
	} else if at != encap.IPv4HeaderLen && (ip.Protocol != encap.ProtocolUDP || !clientaddr.HasOption(b)) {
		return 0
	} else if binary.BigEndian.Uint16(b[6:])&^ipv4DontFragment != 0 {
		return 0
	}
	switch {
	case ip.Protocol == encap.ProtocolTCP && len(b) > at+encap.TCPHeaderLen:
		// Only data segments without special flags.
		const plain = encap.TCPFlagACK | encap.TCPFlagPSH | encap.TCPFlagECE
		word := binary.BigEndian.Uint16(b[at+12:])
		flags, n := word&0x0fff, int(word>>12)*4
		if flags&^plain != 0 || flags&encap.TCPFlagACK == 0 {
			return 0
		}
		if n < encap.TCPHeaderLen || at+n >= len(b) { // a malformed header, or no payload
			return 0
		}
		return at + n
	case ip.Protocol == encap.ProtocolUDP && len(b) > at+encap.UDPHeaderLen:
		// Data without a checksum must not be joined, since it cannot be verified.
		u := encap.UDP(b[at:])
		if u.Length() != len(u) || u.Checksum() == 0 {
			return 0
		}
		return at + encap.UDPHeaderLen
	}
	return 0
}

// ipv4DontFragment is the DF flag in the word of flags and fragment offset (RFC
// 791 §3.1).
const ipv4DontFragment = 0x4000

// start begins a super-packet. headerLen is 0 if no packet may be added to it.
func (f *flow) start(dst Writer, frame []byte, ip *encap.IP, headerLen int) {
	f.dst, f.meta, f.ip, f.headerLen = dst, frame[:MetaLen], *ip, headerLen
	f.size = len(ip.Packet) - headerLen
	f.total, f.wire, f.count = len(ip.Packet), len(ip.Packet), 1
	f.verified, f.push, f.short = false, false, false
	f.pieces[0] = Piece(frame[:MetaLen+len(ip.Packet)])
	if headerLen > 0 {
		f.tcp = ip.Protocol == encap.ProtocolTCP
		f.pseudo = ip.PseudoSum(0)
		f.note(ip.Packet, f.size)
	}
}

// append adds a packet of the flow if it continues the super-packet.
func (f *flow) append(b []byte, headerLen int, partial bool) bool {
	payload := len(b) - headerLen
	if headerLen != f.headerLen || payload > f.size || f.total+payload > MaxIP || !f.continuedBy(b) {
		return false
	}
	// The first packet is verified only when a second one joins it. If it stays alone, the receiver verifies it.
	f.verified = f.verified || f.checksumsOK(f.ip.Packet, partial)
	if !f.verified || !f.checksumsOK(b, partial) {
		return false
	}
	f.pieces[f.count] = Piece(b[headerLen:])
	f.count++
	f.total += payload
	f.wire += len(b)
	f.short = payload < f.size
	f.note(b, payload)
	return true
}

// extend is append for bytes that have not been parsed. If their length field is right, and their version, protocol,
// addresses and ports equal those of the first packet, they belong to this flow. A joinable segment has no IP options,
// so the ports follow the addresses directly, and one comparison covers both.
func (f *flow) extend(b []byte, partial bool) bool {
	a := f.ip.Packet
	if !f.tcp || f.acknowledges || len(b) <= f.headerLen || a[0] != b[0] {
		return false
	}
	if f.ip.Is6() {
		if int(binary.BigEndian.Uint16(b[4:]))+encap.IPv6HeaderLen != len(b) || a[6] != b[6] || string(a[8:44]) != string(b[8:44]) {
			return false
		}
	} else if int(binary.BigEndian.Uint16(b[2:])) != len(b) || a[9] != b[9] || string(a[12:24]) != string(b[12:24]) {
		return false
	}
	return f.append(b, f.headerLen, partial)
}

// note stores the values with which the next packet is compared.
func (f *flow) note(b []byte, payload int) {
	f.lastID = binary.BigEndian.Uint16(b[4:]) // of IPv4
	if f.tcp {
		t := b[f.ip.Transport:]
		f.next = binary.BigEndian.Uint32(t[4:]) + uint32(payload)
		f.push = t[13]&uint8(encap.TCPFlagPSH) != 0
	}
}

// continuedBy reports whether splitting the super-packet would reproduce the headers of
// b. The lengths, checksums and PSH may differ. The sequence number must be the next
// one. The IPv4 identification must increase by one, unless DF makes it meaningless
// (RFC 6864 §4.1).
func (f *flow) continuedBy(b []byte) bool {
	a, at := f.ip.Packet, f.ip.Transport
	if b[0]>>4 == 6 {
		// Traffic class, flow label and hop limit.
		if string(a[:4]) != string(b[:4]) || a[7] != b[7] {
			return false
		}
	} else if a[1] != b[1] || string(a[6:9]) != string(b[6:9]) { // TOS, DF and TTL
		return false
	} else if b[6]&(ipv4DontFragment>>8) == 0 && binary.BigEndian.Uint16(b[4:]) != f.lastID+1 { // identification
		return false
	}
	if !f.tcp {
		return string(a[encap.IPv4HeaderLen:at]) == string(b[encap.IPv4HeaderLen:at]) // options; in IPv6, addresses
	}
	t, u := a[at:f.headerLen], b[at:f.headerLen]
	return binary.BigEndian.Uint32(u[4:]) == f.next &&
		string(t[8:13]) == string(u[8:13]) && // acknowledgment, data offset
		(t[13]^u[13])&^uint8(encap.TCPFlagPSH) == 0 && // flags other than PSH
		string(t[14:16]) == string(u[14:16]) && // window
		string(t[encap.TCPHeaderLen:]) == string(u[encap.TCPHeaderLen:]) // options
}

// checksumsOK reports whether the checksums of a packet of the flow are correct or partial. agreed means that the sender
// has declared its transport checksums partial. Then only a partial one is accepted, and the payload is never summed.
func (f *flow) checksumsOK(b []byte, agreed bool) bool {
	at := f.ip.Transport
	if b[0]>>4 == 4 && encap.SumBytes(b[:at]).Checksum() != 0 {
		return false
	}
	pseudo := f.pseudo.AddUint32(uint32(len(b) - at))
	partial := binary.BigEndian.Uint16(b[at+f.checksumField():]) == uint16(pseudo)
	if partial {
		return true
	}
	return !agreed && encap.Checksum(b[at:], pseudo) == 0
}

func (f *flow) checksumField() int {
	if f.tcp {
		return encap.TCPChecksumOffset
	}
	return encap.UDPChecksumOffset
}

// complete reports whether no packet may follow: the last one was short, has PSH, or
// has filled the super-packet.
func (f *flow) complete() bool { return f.push || f.short || f.count == maxPackets }

// PartialChecksum returns the offset of the checksum field in ip's transport header
// if the checksum is partial, and otherwise -1. A kernel VXLAN device leaves
// checksums to the network card. Over veth, or between a virtual machine and its
// host, there is no card, so packets arrive with partial ones.
func PartialChecksum(ip encap.IP) int {
	field := 0
	switch ip.Protocol {
	case encap.ProtocolTCP:
		field = encap.TCPChecksumOffset
	case encap.ProtocolUDP:
		field = encap.UDPChecksumOffset
	default:
		return -1
	}
	b := ip.Payload()
	if ip.IsFragment() || len(b) < field+2 || binary.BigEndian.Uint16(b[field:]) != uint16(ip.PseudoSum(len(b))) {
		return -1
	}
	return field
}

// SingleMeta returns the metadata for a packet that is not a super-packet.
func SingleMeta(ip encap.IP) Meta {
	if field := PartialChecksum(ip); field >= 0 {
		return Meta{Flags: NeedsChecksum, CsumStart: uint16(ip.Transport), CsumOffset: uint16(field)}
	}
	return Meta{}
}

// write completes the headers and metadata of the super-packet and passes it to the
// writer.
func (f *flow) write() {
	pieces := f.pieces[:f.count]
	if f.count == 1 || f.acknowledges {
		pieces = pieces[:1] // count includes the acknowledgments that were replaced
		m := SingleMeta(f.ip)
		if m == (Meta{}) && f.verified {
			m.Flags = DataValid // the receiver need not verify the checksum again
		}
		m.Put(f.meta)
	} else {
		f.finish().Put(f.meta)
	}
	f.dst.WriteSuper(pieces, f.count, f.wire)
	f.dst = nil
}

// finish changes the first packet's headers to those of the super-packet, and
// returns its metadata. The transport checksum becomes partial, as the kernel expects of a super-packet.
func (f *flow) finish() Meta {
	// b ends with the first packet, so the length comes from f.total.
	b, at := f.ip.Packet, f.ip.Transport
	m := Meta{
		Flags: NeedsChecksum, HeaderLen: uint16(f.headerLen),
		GSOSize: uint16(f.size), CsumStart: uint16(at),
	}
	length := f.total - at
	pseudo := uint16(f.ip.PseudoSum(length))
	if f.ip.Is6() {
		encap.IPv6(b).SetPayloadLen(f.total - encap.IPv6HeaderLen)
	} else {
		encap.IPv4(b).SetTotalLen(f.total)
		encap.IPv4(b).UpdateChecksum()
	}
	if f.ip.Protocol == encap.ProtocolUDP {
		u := encap.UDP(b[at:])
		u.SetLength(length)
		// SetChecksum is not suitable here: in a partial checksum zero does not mean
		// "none".
		binary.BigEndian.PutUint16(u[encap.UDPChecksumOffset:], pseudo)
		m.GSO, m.CsumOffset = GSOUDP, encap.UDPChecksumOffset
		return m
	}
	t := encap.TCP(b[at:])
	t.SetChecksum(pseudo)
	if f.push {
		t.SetFlags(t.Flags() | encap.TCPFlagPSH)
	}
	m.GSO, m.CsumOffset = GSOTCPv4, encap.TCPChecksumOffset
	if f.ip.Is6() {
		m.GSO = GSOTCPv6
	}
	return m
}
