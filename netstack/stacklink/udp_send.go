package stacklink

import (
	"encoding/binary"
	"net/netip"
	"sync"
	"syscall"

	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/internal/udp/datagram"
)

const hopLimit = 64

// A udpRoute sends datagrams from an address of the stack to another address.
type udpRoute struct {
	udp *UDP
	ends
	option []byte // from clientaddr.NewOption, or nil
}

// To returns the sender of datagrams between two addresses.
func (u *UDP) To(local, remote netip.AddrPort) datagram.Sender {
	return &udpRoute{udp: u, ends: ends{local, remote}}
}

// Embedding a route makes a type a sender that can share its writes to the switch.
func (r *udpRoute) route() *udpRoute { return r }

var frameLists = sync.Pool{New: func() any { return new([][]byte) }}

// SendRuns implements [datagram.Sender].
func (r *udpRoute) SendRuns(list []datagram.Queued) int {
	frames := frameLists.Get().(*[][]byte)
	defer frameLists.Put(frames)
	*frames = (*frames)[:0]
	link, packets := r.udp.link, 0
	for i := range list {
		q := &list[i]
		to, ok := q.To.(interface{ route() *udpRoute })
		if !ok || to.route().udp != r.udp || to.route().needsStack(q.Size) {
			break
		}
		*frames = append(*frames, to.route().frame(q))
		packets += q.Count()
	}
	if packets == 0 {
		for one := range list[0].Split(1) {
			if err := r.sendOne(one); err != nil {
				list[0].Lost(one, err)
			}
		}
		return 1
	}
	link.stats.out.Add(uint64(packets))
	link.send(*frames)
	return len(*frames)
}

// needsStack reports whether a datagram of a size needs sendOne: for fragments, or for gVisor's loopback.
func (r *udpRoute) needsStack(size int) bool {
	return r.headerLen()+size > int(r.udp.link.MTU()) || r.local.Addr() == r.remote.Addr()
}

func (r *udpRoute) headerLen() int {
	if r.remote.Addr().Is6() {
		return encap.IPv6HeaderLen + encap.UDPHeaderLen
	}
	return encap.IPv4HeaderLen + len(r.option) + encap.UDPHeaderLen
}

// frame writes the metadata and the headers of a super-packet before its data, and returns all of it.
func (r *udpRoute) frame(q *datagram.Queued) []byte {
	headers, length := r.headerLen(), encap.UDPHeaderLen+len(q.Data)
	frame := q.Frame[datagram.Headroom-headers-pkt.MetaLen:]
	ip := encap.IP{Packet: frame[pkt.MetaLen:], Protocol: encap.ProtocolUDP, Transport: headers - encap.UDPHeaderLen}
	if r.remote.Addr().Is6() {
		encap.PutIPv6(ip.Packet, r.local.Addr(), r.remote.Addr(), encap.ProtocolUDP, hopLimit, length)
		header.IPv6(ip.Packet).SetTOS(q.TOS, 0)
	} else {
		h, count := encap.PutIPv4(ip.Packet, r.local.Addr(), r.remote.Addr(), encap.ProtocolUDP, length), uint32(q.Count())
		header.IPv4(h).SetTOS(q.TOS, 0)
		header.IPv4(h).SetFlagsFragmentOffset(0, 0) // without DF, so that a narrow path fragments the datagrams
		h.SetID(uint16(r.udp.lastID.Add(count) - count))
		clientaddr.PutOption(ip.Packet, r.option)
	}
	udp := ip.Payload()
	header.UDP(udp).Encode(&header.UDPFields{SrcPort: r.local.Port(), DstPort: r.remote.Port(), Length: uint16(length)})
	binary.BigEndian.PutUint16(udp[encap.UDPChecksumOffset:], uint16(ip.PseudoSum(length)))
	meta := pkt.Meta{Flags: pkt.NeedsChecksum, HeaderLen: uint16(headers), CsumStart: uint16(ip.Transport), CsumOffset: encap.UDPChecksumOffset}
	if q.Count() > 1 {
		meta.GSO, meta.GSOSize = pkt.GSOUDP, uint16(q.Size)
	}
	meta.Put(frame)
	return frame
}

// sendOne sends a datagram of any size. gVisor cannot add an option, so datagrams that need one are fragmented here.
func (r *udpRoute) sendOne(d datagram.Run) error {
	if r.option == nil || len(d.Data) > datagram.MaxSize4 {
		return r.udp.SendFragments(r.local, r.remote, d)
	}
	// The option is added after the split: the largest datagram has no room for it.
	plain, link := udpRoute{udp: r.udp, ends: r.ends}, r.udp.link
	whole := plain.frame(&datagram.Queued{Run: d, Frame: append(make([]byte, datagram.Headroom), d.Data...)})[pkt.MetaLen:]
	_ = encap.CompleteChecksum(whole, encap.IPv4HeaderLen, encap.UDPChecksumOffset) // the offsets are right
	const growth = 28                                                               // each fragment may get the headers of IPv6 before it reaches the task's device
	option, mtu := r.option, int(link.MTU())-growth
	var frames [][]byte
	for fragment := range encap.IPv4(whole).Fragments(make([]byte, mtu), mtu) {
		frames, option = append(frames, clientaddr.AppendOption(make([]byte, pkt.MetaLen), fragment, option)), nil
	}
	link.stats.out.Add(uint64(len(frames)))
	link.send(frames)
	return nil
}

// SendFragments sends one datagram through gVisor, which fragments it if it exceeds the MTU.
func (u *UDP) SendFragments(from, to netip.AddrPort, d datagram.Run) error {
	if len(d.Data) > datagram.MaxSize4 && to.Addr().Is4() || len(d.Data) > header.UDPMaximumSize-header.UDPMinimumSize {
		return syscall.EMSGSIZE
	}
	r, err := u.stack.FindRoute(NIC, ToAddr(from.Addr()), ToAddr(to.Addr()), ProtocolOf(to.Addr()), false)
	if err != nil {
		return ToError(err)
	}
	defer r.Release()
	p := stack.NewPacketBuffer(stack.PacketBufferOptions{
		ReserveHeaderBytes: int(r.MaxHeaderLength()) + header.UDPMinimumSize,
		Payload:            buffer.MakeWithData(d.Data),
	})
	defer p.DecRef()
	p.TransportProtocolNumber = header.UDPProtocolNumber
	h := p.TransportHeader().Push(header.UDPMinimumSize)
	length := uint16(len(h) + len(d.Data))
	header.UDP(h).Encode(&header.UDPFields{SrcPort: from.Port(), DstPort: to.Port(), Length: length})
	pseudo := encap.Sum(r.PseudoHeaderChecksum(header.UDPProtocolNumber, length))
	encap.UDP(h).SetChecksum(pseudo.Add(encap.SumBytes(h)).Add(encap.SumBytes(d.Data)).Checksum())
	return ToError(r.WritePacket(stack.NetworkHeaderParams{Protocol: header.UDPProtocolNumber, TTL: hopLimit, TOS: d.TOS}, p))
}
