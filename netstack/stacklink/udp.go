package stacklink

import (
	"net/netip"
	"sync"
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/udp/datagram"
)

// UDP carries the datagrams of a stack's open flows past gVisor, whose endpoints take one datagram at a time. Here
// super-packets stay whole in both directions (udp_send.go). gVisor still gets the first datagram of a flow, whose
// addresses it checks, and it makes and reassembles fragments. All methods are safe for concurrent use.
type UDP struct {
	link  *Link
	stack *stack.Stack
	// other returns the receiver of a datagram that belongs to no [UDPConn], or nil. It may be nil.
	other    func(Datagram) datagram.Receiver
	out      datagram.Batches
	lastID   atomic.Uint32 // of IPv4
	overflow atomic.Uint64

	mu    sync.RWMutex
	conns map[ends]*UDPConn // nil after Close
}

// ends are the addresses of a flow, as the stack sees them.
type ends struct{ local, remote netip.AddrPort }

// A Datagram is a run of datagrams that the stack has received. It refers to its packet.
type Datagram struct {
	datagram.Run
	From, To netip.AddrPort
	Header
}

// A Header has the fields of an IP header that control the packet's forwarding.
type Header struct {
	TTL uint8 // or hop limit
	// InsistsOnDF is set for IPv4 with DF and the ID 0. Linux sets DF by default too, but then with a counter as the ID.
	InsistsOnDF bool
}

// HeaderOf reads an IP header.
func HeaderOf(ip []byte) (h Header, tos uint8) {
	if ip[0]>>4 == 6 {
		return Header{TTL: header.IPv6(ip).HopLimit()}, encap.IPv6(ip).TrafficClass()
	}
	v4 := encap.IPv4(ip)
	return Header{header.IPv4(ip).TTL(), v4.DontFragment() && v4.ID() == 0}, v4.TOS()
}

// NewUDP returns the UDP of a stack with its link. other finds the flows that the caller keeps itself, and may be nil.
func NewUDP(s *stack.Stack, link *Link, other func(Datagram) datagram.Receiver) *UDP {
	return &UDP{link: link, stack: s, other: other, conns: make(map[ends]*UDPConn)}
}

// Enqueue takes a super-packet of an open flow, after its metadata. It does not keep frame. If taken is false, the
// caller must pass the frame to the link. If flush is true, it must call Flush after its last frame.
func (u *UDP) Enqueue(frame []byte, packets int) (taken, flush bool) {
	if len(frame) < pkt.MetaLen+encap.IPv4HeaderLen+encap.UDPHeaderLen {
		return false, false
	}
	packet := frame[pkt.MetaLen:]
	if !IsUDP(packet) {
		if from, to, ok := RefusedDatagram(packet); ok {
			u.conn(from, to).refused()
		}
		return false, false
	}
	d, ok := parseDatagram(pkt.ParseMeta(frame), packet)
	if !ok {
		return false, false
	}
	var to datagram.Receiver
	if c := u.conn(d.To, d.From); c != nil {
		to = c
	} else if u.other != nil {
		to = u.other(d)
	}
	if to == nil {
		return false, false
	}
	u.link.stats.in.Add(uint64(packets))
	return true, u.out.Pass(d.From.Port()^d.To.Port(), to, d.Run)
}

// Flush sends the output that the flows have produced from the frames of Enqueue.
func (u *UDP) Flush() { u.out.Flush() }

// IsUDP reports whether UDP follows the IP header.
func IsUDP(packet []byte) bool {
	const protocolAt4, nextAt6 = 9, 6 // bytes into the header
	if packet[0]>>4 == 6 {
		return packet[nextAt6] == encap.ProtocolUDP
	}
	return packet[protocolAt4] == encap.ProtocolUDP
}

// parseDatagram returns false for fragments and damaged packets, which the link and gVisor count.
func parseDatagram(meta pkt.Meta, packet []byte) (d Datagram, ok bool) {
	ip, err := encap.ParseIP(packet)
	if err != nil || ip.IsFragment() || len(ip.Payload()) < encap.UDPHeaderLen {
		return d, false
	}
	udp := encap.UDP(ip.Payload())
	d.Run = datagram.One(udp[encap.UDPHeaderLen:])
	if _, err := pkt.NewPlan(meta, ip); err != nil || !intact(meta, ip) {
		return d, false
	}
	if meta.GSO == pkt.GSOUDP {
		d.Size = min(int(meta.GSOSize), d.Size)
	} else if udp.Length() != len(udp) {
		return d, false
	}
	d.From, d.To = netip.AddrPortFrom(ip.Src(), udp.SrcPort()), netip.AddrPortFrom(ip.Dst(), udp.DstPort())
	d.Header, d.TOS = HeaderOf(packet)
	return d, true
}

// Handle is the first step of the stack's handler for UDP. It passes a datagram to its [UDPConn], or counts it as
// malformed, and then returns true. Otherwise the caller handles d. Earlier datagrams have been sent by then, so d
// does not overtake them.
func (u *UDP) Handle(id stack.TransportEndpointID, p *stack.PacketBuffer) (d Datagram, done bool) {
	u.Flush()
	size := int(header.UDP(p.TransportHeader().Slice()).Length()) - header.UDPMinimumSize
	if size < 0 || size > p.Data().Size() {
		u.stack.Stats().UDP.MalformedPacketsReceived.Increment()
		return d, true
	}
	if size > 0 {
		payload, _ := p.Data().PullUp(size) // the size is checked
		d.Run = datagram.One(payload)
	}
	d.From, d.To = netip.AddrPortFrom(FromAddr(id.RemoteAddress), id.RemotePort), netip.AddrPortFrom(FromAddr(id.LocalAddress), id.LocalPort)
	d.Header, d.TOS = HeaderOf(p.NetworkHeader().Slice())
	c := u.conn(d.To, d.From)
	if c != nil {
		datagram.Deliver(c, d.Run)
	}
	return d, c != nil
}

func (u *UDP) conn(local, remote netip.AddrPort) *UDPConn {
	u.mu.RLock()
	defer u.mu.RUnlock()
	return u.conns[ends{local, remote}]
}

// Overflows returns the number of datagrams that were dropped because their [UDPConn] was not read in time.
func (u *UDP) Overflows() uint64 { return u.overflow.Load() }

// Close closes all connections, and refuses new ones.
func (u *UDP) Close() {
	u.mu.Lock()
	conns := u.conns
	u.conns = nil
	u.mu.Unlock()
	for _, c := range conns {
		_ = c.Close()
	}
}

// AllowFragments makes a UDP endpoint send without DF. By default gVisor sets DF and the ID 0, also in
// the fragments that it makes, and then ignores "fragmentation needed".
func AllowFragments(ep tcpip.Endpoint) {
	_ = ep.SetSockOptInt(tcpip.MTUDiscoverOption, int(tcpip.PMTUDiscoveryDont)) // it fails only for unknown values
}
