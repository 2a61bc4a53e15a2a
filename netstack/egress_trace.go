package netstack

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/netutil/drops"
)

// To traceroute, the gateway is a router. It answers a datagram or ping whose TTL is 1. It passes other low TTLs on to
// the host's socket, and the routers' "time exceeded" from the socket's error queue back to the client.

// usualTTL is the lowest TTL with which a packet is not a probe.
const usualTTL = 64

// probeTTL returns the TTL or hop limit of a packet that probes the path to an address, or 0 for other packets.
func (e *Egress) probeTTL(p *stack.PacketBuffer, to netip.Addr) int {
	ip := p.NetworkHeader().Slice()
	ttl := header.IPv4(ip).TTL()
	if to.Is6() {
		ttl = header.IPv6(ip).HopLimit()
	}
	if ttl >= usualTTL || !e.isRouter || e.isGateway(to) {
		return 0
	}
	return max(int(ttl), 1)
}

// send sends the payload of a client's packet p on the flow for key. seq is the sequence number of a ping.
// The flow is nil if none was opened.
func (e *Egress) send(key egressFlowKey, seq uint16, p *stack.PacketBuffer, payload []byte) (*egressFlow, error) {
	ttl := e.probeTTL(p, key.to.Addr())
	if ttl == 1 {
		e.cfg.Drops.Add(drops.TTLExpired, 1)
		e.timeExceeded(key, seq, e.gatewayOf(key.client.Addr()))
		return nil, nil
	}
	f, err := e.flow(key)
	if err != nil {
		return nil, err
	}
	if key.protocol == encap.ProtocolUDP {
		f.followDF(p)
	}
	f.followTTL(ttl)
	return f, f.Send(payload)
}

// followTTL makes the flow's socket send with one less than the TTL of a probe, or for 0 with the host's default.
func (f *egressFlow) followTTL(ttl int) {
	if f.socket.ttl.Swap(int32(ttl)) == int32(ttl) {
		return
	}
	level, limit, queue := unix.IPPROTO_IP, unix.IP_TTL, unix.IP_RECVERR
	if f.key.to.Addr().Is6() {
		level, limit, queue = unix.IPPROTO_IPV6, unix.IPV6_UNICAST_HOPS, unix.IPV6_RECVERR
	}
	f.Patient.Store(true)
	// These calls fail only for a closed socket.
	_ = f.socket.raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), level, queue, 1)
		_ = unix.SetsockoptInt(int(fd), level, limit, ttl-1)
	})
}

// reportQueued passes on the errors in the queue of a socket that has sent probes.
func (f *egressFlow) reportQueued() {
	for {
		q, ok := f.socket.nextError()
		switch {
		case !ok:
			return
		case q.router.IsValid():
			f.e.timeExceeded(f.key, q.seq, q.router)
		case q.errno == unix.EMSGSIZE:
			f.tooBig()
		default:
			f.e.reportError(f.key, q.seq, q.errno)
		}
	}
}

// A queuedError is an entry of a socket's error queue: see IP_RECVERR in ip(7).
type queuedError struct {
	errno  unix.Errno
	seq    uint16     // of a ping
	router netip.Addr // the sender of "time exceeded"; zero for other errors
}

// nextError takes an error from the socket's queue. ok is false if there is none.
func (s *datagramSocket) nextError() (q queuedError, ok bool) {
	const extendedErrLen = 16 // struct sock_extended_err, which the sender's address follows
	var sent [icmpHeaderLen]byte
	control, n := make([]byte, unix.CmsgSpace(extendedErrLen+unix.SizeofSockaddrInet6)), 0
	_ = s.raw.Control(func(fd uintptr) { // n stays 0 after any error
		_, n, _, _, _ = unix.Recvmsg(int(fd), sent[:], control, unix.MSG_ERRQUEUE|unix.MSG_DONTWAIT)
	})
	if n < unix.CmsgLen(extendedErrLen+unix.SizeofSockaddrInet4) {
		return q, false
	}
	b := control[unix.CmsgLen(0):]
	q.errno, q.seq = unix.Errno(binary.NativeEndian.Uint32(b)), binary.BigEndian.Uint16(sent[6:])
	origin, kind, sender := b[4], b[5], b[extendedErrLen:]
	switch {
	case origin == unix.SO_EE_ORIGIN_ICMP && kind == uint8(header.ICMPv4TimeExceeded):
		q.router = netip.AddrFrom4([4]byte(sender[4:]))
	case origin == unix.SO_EE_ORIGIN_ICMP6 && kind == uint8(header.ICMPv6TimeExceeded):
		q.router = netip.AddrFrom16([16]byte(sender[8:]))
	}
	return q, true
}

// timeExceeded tells the client of a flow that a probe has ended at a router.
func (e *Egress) timeExceeded(key egressFlowKey, seq uint16, router netip.Addr) {
	head := headOfDatagram(key.client, key.to)
	if key.protocol != encap.ProtocolUDP {
		head = headOfPing(key.client, seq)
	}
	e.sendError(key.client.Addr(), key.to.Addr(), key.protocol, head, func(dst []byte, about encap.IP) int {
		return encap.PutTimeExceeded(dst, about, router)
	})
}
