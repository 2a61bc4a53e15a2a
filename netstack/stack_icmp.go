package netstack

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/udp/datagram"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// icmpHeaderLen is the size of an echo message without data, in bytes (RFC 792,
// RFC 4443 §4.1).
const icmpHeaderLen = 8

// ICMP errors are limited (RFC 1812 §4.3.2.8), as Linux limits its own.
const (
	errorInterval = time.Millisecond
	errorBurst    = 50
)

// An echoRequest is an ICMP or ICMPv6 echo request.
type echoRequest struct {
	ident, seq uint16
	message    []byte // with its header
}

// parseEcho parses an echo request: ICMPv6 if is6 is set, else ICMP. The result aliases
// message.
func parseEcho(message []byte, is6 bool) (echoRequest, bool) {
	kind := uint8(header.ICMPv4Echo)
	if is6 {
		kind = uint8(header.ICMPv6EchoRequest)
	}
	if len(message) < icmpHeaderLen || message[0] != kind || message[1] != 0 {
		return echoRequest{}, false
	}
	return echoRequest{
		ident:   binary.BigEndian.Uint16(message[4:]),
		seq:     binary.BigEndian.Uint16(message[6:]),
		message: message,
	}, true
}

// handlePing handles each ICMP message. It returns false for messages that gVisor
// handles: errors, and echo requests to the gateway.
func (e *Egress) handlePing(id stack.TransportEndpointID, p *stack.PacketBuffer) bool {
	from, to := stacklink.FromAddr(id.RemoteAddress), stacklink.FromAddr(id.LocalAddress)
	if e.isGateway(to) {
		return false
	}
	message := append(p.TransportHeader().View().ToSlice(), p.Data().AsRange().ToSlice()...)
	req, ok := parseEcho(message, to.Is6())
	if !ok {
		return false
	}
	client, far := netip.AddrPortFrom(from, req.ident), netip.AddrPortFrom(to, 0)
	key := egressFlowKey{encap.ProtocolICMP, client, far}
	if to.Is6() {
		key.protocol = encap.ProtocolICMPv6
	}
	h, tos := stacklink.HeaderOf(p.NetworkHeader().Slice())
	f, err := e.send(key, h, datagram.Run{Data: req.message, Size: len(req.message), TOS: tos})
	if f != nil && err == nil {
		e.counters.pings.Add(1)
	} else if f == nil && (errors.Is(err, unix.EACCES) || errors.Is(err, unix.EPERM)) {
		e.counters.pingsDenied.Add(1)
	}
	e.flowFailed(key, req.seq, 1, err)
	return true
}

// A pingSender sends the answers of a ping socket.
type pingSender struct{ flow *egressFlow }

// SendRuns implements [datagram.Sender].
func (s pingSender) SendRuns(list []datagram.Queued) int {
	for r := range list[0].Split(1) {
		s.flow.deliverPing(r.Data)
	}
	return 1
}

// deliverPing sends the client a message from a ping socket, with the client's
// identifier instead of the socket's.
func (f *egressFlow) deliverPing(message []byte) {
	if len(message) < icmpHeaderLen {
		return
	}
	from, to := f.key.to.Addr(), f.key.client.Addr()
	route, err := f.e.stack.FindRoute(nic, stacklink.ToAddr(from), stacklink.ToAddr(to), stacklink.ProtocolOf(to), false)
	if err != nil {
		f.e.cfg.Drops.Add(drops.PortClosed, 1) // the stack has ended
		return
	}
	defer route.Release()
	p := stack.NewPacketBuffer(stack.PacketBufferOptions{
		ReserveHeaderBytes: int(route.MaxHeaderLength()) + icmpHeaderLen,
		Payload:            buffer.MakeWithData(message[icmpHeaderLen:]),
	})
	defer p.DecRef()
	p.TransportProtocolNumber = tcpip.TransportProtocolNumber(f.key.protocol)
	h := p.TransportHeader().Push(icmpHeaderLen)
	copy(h, message)
	binary.BigEndian.PutUint16(h[4:], f.key.client.Port())
	h[2], h[3] = 0, 0
	sum := encap.SumBytes(h).Add(encap.SumBytes(message[icmpHeaderLen:]))
	if f.key.protocol == encap.ProtocolICMPv6 {
		sum = sum.Add(encap.Sum(route.PseudoHeaderChecksum(p.TransportProtocolNumber, uint16(len(message)))))
	}
	binary.BigEndian.PutUint16(h[2:], sum.Checksum())
	_ = route.WritePacket(stack.NetworkHeaderParams{Protocol: p.TransportProtocolNumber, TTL: route.DefaultTTL()}, p) // the stack counts errors
}

// unreachableTCP sends a client the ICMP error for its SYN with the sequence number seq.
func (e *Egress) unreachableTCP(client, to netip.AddrPort, seq uint32, why encap.Unreachable) {
	var head [8]byte
	binary.BigEndian.PutUint16(head[0:], client.Port())
	binary.BigEndian.PutUint16(head[2:], to.Port())
	binary.BigEndian.PutUint32(head[4:], seq)
	e.unreachable(client.Addr(), to.Addr(), encap.ProtocolTCP, head[:], why)
}

// unreachableUDP sends a client the ICMP error for a datagram.
func (e *Egress) unreachableUDP(client, to netip.AddrPort, why encap.Unreachable) {
	e.unreachable(client.Addr(), to.Addr(), encap.ProtocolUDP, headOfDatagram(client, to), why)
}

// tooBigUDP sends a client "fragmentation needed" or "packet too big" for a datagram.
func (e *Egress) tooBigUDP(client, to netip.AddrPort, mtu int) {
	e.sendError(client.Addr(), to.Addr(), encap.ProtocolUDP, headOfDatagram(client, to), func(dst []byte, about encap.IP) int {
		if about.Is6() {
			return encap.PutPacketTooBig(dst, about, mtu, e.gatewayOf(client.Addr()))
		}
		return encap.PutFragNeeded(dst, about, mtu, e.gateway)
	})
}

// headOfDatagram returns the header of an empty datagram.
func headOfDatagram(client, to netip.AddrPort) []byte {
	head := make([]byte, encap.UDPHeaderLen)
	binary.BigEndian.PutUint16(head[0:], client.Port())
	binary.BigEndian.PutUint16(head[2:], to.Port())
	binary.BigEndian.PutUint16(head[4:], uint16(len(head)))
	return head
}

// unreachablePing sends a client the ICMP error for its echo request with the sequence
// number seq.
func (e *Egress) unreachablePing(client, to netip.AddrPort, seq uint16, why encap.Unreachable) {
	protocol := encap.ProtocolICMP
	if to.Addr().Is6() {
		protocol = encap.ProtocolICMPv6
	}
	e.unreachable(client.Addr(), to.Addr(), protocol, headOfPing(client, seq), why)
}

// headOfPing returns the header of an echo request.
func headOfPing(client netip.AddrPort, seq uint16) []byte {
	head := make([]byte, icmpHeaderLen)
	head[0] = uint8(header.ICMPv4Echo)
	if client.Addr().Is6() {
		head[0] = uint8(header.ICMPv6EchoRequest)
	}
	binary.BigEndian.PutUint16(head[4:], client.Port())
	binary.BigEndian.PutUint16(head[6:], seq)
	return head
}

// unreachable is sendError for "destination unreachable".
func (e *Egress) unreachable(client, to netip.Addr, protocol uint8, head []byte, why encap.Unreachable) {
	from := e.gatewayOf(client)
	if why == encap.PortUnreachable || from.Is6() != to.Is6() {
		from = to
	}
	e.sendError(client, to, protocol, head, func(dst []byte, about encap.IP) int { return encap.PutUnreachable(dst, about, why, from) })
}

// sendError sends client the ICMP error that put writes for a packet to an address, unless too many
// were sent. head is the beginning of the packet from its transport header on, at least
// 8 bytes, which the error quotes.
func (e *Egress) sendError(client, to netip.Addr, protocol uint8, head []byte, put func(dst []byte, about encap.IP) int) {
	if !e.errors.Allow() {
		return
	}
	orig := make([]byte, encap.IPv6HeaderLen+len(head))
	var packet []byte
	if to.Is6() {
		const hops = 64
		packet = encap.PutIPv6(orig, client, to, protocol, hops, len(head))
	} else {
		packet = encap.PutIPv4(orig, client, to, protocol, len(head))
	}
	copy(packet[len(packet)-len(head):], head)
	ip, _ := encap.ParseIP(packet) // it was built above
	frame := make([]byte, pkt.MetaLen+encap.IPv6HeaderLen+icmpHeaderLen+len(packet))
	pkt.Meta{}.Put(frame)
	if n := put(frame[pkt.MetaLen:], ip); n > 0 {
		e.cfg.Send([][]byte{frame[:pkt.MetaLen+n]})
	}
}
