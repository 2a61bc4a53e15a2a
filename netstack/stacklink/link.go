package stacklink

import (
	"sync"
	"sync/atomic"
	"time"

	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

// A Link connects a gVisor stack to a port of the switch: a [stack.LinkEndpoint] without
// link headers, with segmentation offload both ways (host GSO in gVisor's terms).
// All methods are safe for concurrent use.
type Link struct {
	send       func(frames [][]byte)
	mtu        atomic.Uint32
	dispatcher atomic.Pointer[attached]
	batches    sync.Pool    // of *batch
	stack      *stack.Stack // set before the first packet; nil without [Configure]
	halfClosed atomic.Int32 // open [Budgeted] endpoints that have sent their FIN
	windows    zeroWindows
	senders    senders
	urgent     urgentBytes
	orphans    orphans
	fragments  fragments
	stats      linkCounters
}

type attached struct {
	stack.NetworkDispatcher
	transport stack.TransportDispatcher // nil unless the stack accepts all addresses
}

type linkCounters struct {
	in, out, malformed, badChecksum atomic.Uint64
}

// LinkStats counts wire packets. A super-packet counts as the packets into which it is
// cut.
type LinkStats struct {
	In, Out     uint64
	Malformed   uint64 // part of In: not an IP packet, or wrong metadata
	BadChecksum uint64 // part of In
}

var (
	_ stack.LinkEndpoint = (*Link)(nil)
	_ stack.GSOEndpoint  = (*Link)(nil)
)

// NewLink returns a link with the network's MTU in bytes. send sends frames, each
// consisting of virtio metadata and one IP super-packet, and must not keep them or change their TCP
// payload. It is called from many goroutines, with locks of gVisor held, and must not call
// [Link.Deliver].
func NewLink(mtu int, send func(frames [][]byte)) *Link {
	l := &Link{send: send}
	l.senders.init(l)
	l.orphans.link = l
	l.mtu.Store(uint32(mtu))
	return l
}

// ControlCongestion makes the link do congestion control and loss recovery in gVisor's place, for connections to far
// peers and for bulk data. Call it after [Configure], before the first packet.
func (l *Link) ControlCongestion() {
	l.senders.enabled = true
	// Behind a sender gVisor has to stay in slow start, which the HyStart of its CUBIC would end.
	reno := tcpip.CongestionControlOption("reno")
	_ = l.stack.SetTransportProtocolOption(header.TCPProtocolNumber, &reno) // it fails only for unknown names
}

// ExpectNearPeers says that all peers are on this machine. A slow handshake then only shows a busy CPU, and small messages
// need no congestion control. Call it before the first packet.
func (l *Link) ExpectNearPeers() { l.senders.allNear = true }

// Stats returns the packet counters since the link was created.
func (l *Link) Stats() LinkStats {
	return LinkStats{
		In: l.stats.in.Load(), Out: l.stats.out.Load(),
		Malformed: l.stats.malformed.Load(), BadChecksum: l.stats.badChecksum.Load(),
	}
}

// Count counts packets that were forwarded without the stack.
func (l *Link) Count(packets int) {
	l.stats.in.Add(uint64(packets))
	l.stats.out.Add(uint64(packets))
}

// Uncount takes back the count of a packet of the stack that was joined to another.
func (l *Link) Uncount() { l.stats.out.Add(^uint64(0)) }

// Deliver copies one super-packet, after its virtio metadata, to the stack. packets is
// the number of wire packets that it stands for. Deliver does nothing if the link is
// closed or not attached. It may call send.
func (l *Link) Deliver(frame []byte, packets int) {
	d := l.dispatcher.Load()
	if d == nil {
		return
	}
	l.stats.in.Add(uint64(packets))
	if len(frame) < pkt.MetaLen {
		l.stats.malformed.Add(uint64(packets))
		return
	}
	meta := pkt.ParseMeta(frame)
	ip, err := encap.ParseIP(frame[pkt.MetaLen:])
	if err != nil {
		l.stats.malformed.Add(uint64(packets))
		return
	}
	plan, err := pkt.NewPlan(meta, ip)
	if err != nil {
		l.stats.malformed.Add(uint64(packets))
		return
	}
	if !intact(meta, ip) {
		l.stats.badChecksum.Add(uint64(packets))
		return
	}
	if ip.IsFragment() {
		l.fragments.received(ip, time.Now())
	}
	if meta.GSO != pkt.GSOUDP {
		v := buffer.NewViewWithData(ip.Packet)
		ip.Packet = v.AsSlice()
		if l.inspect(ip) {
			d.deliver(v, ip)
		} else {
			v.Release()
		}
		return
	}
	// gVisor accepts TCP segments of any size, but datagrams only one by one.
	for i := range plan.Count() {
		size := plan.Len()
		if i == plan.Count()-1 {
			size = plan.LastLen()
		}
		v := buffer.NewViewSize(size)
		plan.Put(v.AsSlice(), nil, 0, i, i+1)
		d.deliver(v, ip)
	}
}

// inspect looks at a packet for the stack, and may change it if it is a TCP segment. Its checksum is not verified afterwards.
// It returns false for an ACK that only a [sender] needs.
func (l *Link) inspect(ip encap.IP) (pass bool) {
	if ip.Protocol != encap.ProtocolTCP || ip.IsFragment() {
		return true
	}
	segment, err := encap.ParseTCP(ip.Payload())
	if err != nil {
		return true
	}
	l.windows.received(ip, segment)
	l.urgent.received(l, ip, segment)
	return l.senders.received(ip, segment)
}

// deliver passes v to the stack. v is an IP packet of the same version as like.
func (d *attached) deliver(v *buffer.View, like encap.IP) {
	protocol := header.IPv4ProtocolNumber
	if like.Is6() {
		protocol = header.IPv6ProtocolNumber
	}
	p := stack.NewPacketBuffer(stack.PacketBufferOptions{Payload: withHeadersApart(v, like)})
	if d.transport != nil && isPlainSegment6(like) {
		d.deliverSegment6(p)
	} else {
		d.DeliverNetworkPacket(protocol, p)
	}
	p.DecRef()
}

// withHeadersApart returns a buffer that takes over v. The headers of a large TCP segment get memory of their own. gVisor's
// IPv4 shares the headers' memory, and then copies all of it twice to read them.
func withHeadersApart(v *buffer.View, like encap.IP) buffer.Buffer {
	const large = 2 << 10 // bytes
	whole := buffer.MakeWithView(v)
	if like.Protocol != encap.ProtocolTCP || like.IsFragment() || len(like.Payload()) < large {
		return whole
	}
	size := like.Transport + encap.TCP(like.Payload()).HeaderLen()
	headers := buffer.MakeWithData(v.AsSlice()[:size])
	whole.TrimFront(int64(size))
	headers.Merge(&whole)
	return headers
}

// intact verifies the checksums of ip unless the metadata says that they are valid or
// partial. gVisor trusts either all packets of a link or none; it trusts these. It does
// not verify the transport checksum of a fragment, which covers other fragments too.
func intact(meta pkt.Meta, ip encap.IP) bool {
	if !ip.Is6() && !encap.IPv4(ip.Packet).ChecksumOK() {
		return false
	}
	if meta.Flags&(pkt.NeedsChecksum|pkt.DataValid) != 0 || ip.IsFragment() {
		return true
	}
	if ip.Protocol != encap.ProtocolTCP && ip.Protocol != encap.ProtocolUDP {
		return true // gVisor verifies ICMP checksums itself
	}
	return ip.TransportChecksumOK()
}

// WritePackets implements [stack.LinkWriter]. It sends the packets together, except those that a [sender] takes.
func (l *Link) WritePackets(list stack.PacketBufferList) (int, tcpip.Error) {
	if l.dispatcher.Load() == nil {
		return 0, &tcpip.ErrClosedForSend{}
	}
	b := l.newBatch()
	for _, p := range list.AsSlice() {
		l.windows.sent(p)
		if !l.senders.take(p) {
			b.addPacket(p)
		}
	}
	b.finish()
	return list.Len(), nil
}

// appendFrame appends p after its metadata.
func appendFrame(b []byte, p *stack.PacketBuffer) []byte {
	at := len(b)
	b = append(b, make([]byte, pkt.MetaLen)...)
	metaOf(p).Put(b[at:])
	views, skip := p.AsViewList()
	for v := views.Front(); v != nil; v = v.Next() {
		data := v.AsSlice()
		if skip >= len(data) {
			skip -= len(data)
			continue
		}
		b = append(b, data[skip:]...)
		skip = 0
	}
	return b
}

// metaOf returns the metadata of a packet from the stack. With offload, gVisor leaves
// TCP checksums partial. All others are complete.
func metaOf(p *stack.PacketBuffer) pkt.Meta {
	gso := &p.GSOOptions
	isTCP := gso.Type == stack.GSOTCPv4 || gso.Type == stack.GSOTCPv6
	if !isTCP || !gso.NeedsCsum {
		return pkt.Meta{}
	}
	m := pkt.Meta{
		Flags: pkt.NeedsChecksum, HeaderLen: uint16(p.HeaderSize()),
		CsumStart: uint16(len(p.NetworkHeader().Slice())), CsumOffset: gso.CsumOffset,
	}
	if wirePackets(p) == 1 {
		return m
	}
	m.GSO, m.GSOSize = pkt.GSOTCPv4, gso.MSS
	if gso.Type == stack.GSOTCPv6 {
		m.GSO = pkt.GSOTCPv6
	}
	return m
}

// wirePackets returns the number of wire packets into which p is cut.
func wirePackets(p *stack.PacketBuffer) int {
	size, mss := p.Data().Size(), int(p.GSOOptions.MSS)
	if p.GSOOptions.Type == stack.GSONone || mss == 0 || size <= mss {
		return 1
	}
	return (size + mss - 1) / mss
}

// Attach implements [stack.NetworkLinkEndpoint].
func (l *Link) Attach(d stack.NetworkDispatcher) {
	if d == nil {
		l.Close()
		return
	}
	l.dispatcher.Store(&attached{NetworkDispatcher: d})
}

// IsAttached implements [stack.NetworkLinkEndpoint].
func (l *Link) IsAttached() bool { return l.dispatcher.Load() != nil }

// Close implements [stack.NetworkLinkEndpoint]: later packets are dropped.
func (l *Link) Close() {
	l.dispatcher.Store(nil)
	l.senders.removeAll()
	l.orphans.stop()
}

// MTU implements [stack.NetworkLinkEndpoint].
func (l *Link) MTU() uint32 { return l.mtu.Load() }

// SetMTU implements [stack.NetworkLinkEndpoint].
func (l *Link) SetMTU(mtu uint32) { l.mtu.Store(mtu) }

// SupportedGSO implements [stack.GSOEndpoint].
func (l *Link) SupportedGSO() stack.SupportedGSO { return stack.HostGSOSupported }

// GSOMaxSize implements [stack.GSOEndpoint]. A super-packet of that size takes one send
// over the underlay, on plain and on encrypted networks.
func (l *Link) GSOMaxSize() uint32 {
	const headers = encap.IPv4HeaderLen + encap.TCPHeaderLen + 12 // with timestamps
	mtu := int(l.mtu.Load())
	segments := encap.SegmentsPerSend(mtu)
	// gVisor subtracts room for headers.
	size := segments*(mtu-headers) + header.TCPTotalHeaderMaximumSize + 1
	return uint32(min(max(size, mtu), pkt.MaxIP))
}

// Capabilities implements [stack.NetworkLinkEndpoint]: Deliver has verified checksums.
func (l *Link) Capabilities() stack.LinkEndpointCapabilities {
	return stack.CapabilityRXChecksumOffload
}

// MaxHeaderLength implements [stack.NetworkLinkEndpoint].
func (l *Link) MaxHeaderLength() uint16 { return 0 }

// LinkAddress implements [stack.NetworkLinkEndpoint]: there is none.
func (l *Link) LinkAddress() tcpip.LinkAddress { return "" }

// SetLinkAddress implements [stack.NetworkLinkEndpoint].
func (l *Link) SetLinkAddress(tcpip.LinkAddress) {}

// ARPHardwareType implements [stack.NetworkLinkEndpoint].
func (l *Link) ARPHardwareType() header.ARPHardwareType { return header.ARPHardwareNone }

// AddHeader implements [stack.NetworkLinkEndpoint].
func (l *Link) AddHeader(*stack.PacketBuffer) {}

// ParseHeader implements [stack.NetworkLinkEndpoint].
func (l *Link) ParseHeader(*stack.PacketBuffer) bool { return true }

// SetOnCloseAction implements [stack.NetworkLinkEndpoint].
func (l *Link) SetOnCloseAction(func()) {}

// Wait implements [stack.NetworkLinkEndpoint]: a link has only timers, which Close stops.
func (l *Link) Wait() {}
