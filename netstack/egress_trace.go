package netstack

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/udp/datagram"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// To traceroute, the gateway is a router. It answers a datagram or ping whose TTL is 1. It passes other low TTLs on to
// the host's socket, and the routers' "time exceeded" from the socket's error queue back to the client.

const (
	// usualTTL is the lowest TTL with which a packet is not a probe.
	usualTTL = 64
	// maxQuoted is how many bytes of a probe's payload an error quotes. Some programs recognise their probes by these.
	maxQuoted = 64
)

// probeTTL returns the TTL or hop limit of a packet if that probes the path to an address, and otherwise 0.
func (e *Egress) probeTTL(ttl uint8, to netip.Addr) int {
	if ttl >= usualTTL || !e.isRouter || e.isGateway(to) {
		return 0
	}
	return max(int(ttl), 1)
}

// send sends the payload of a client's packet on the flow for key. The flow is nil if none was opened.
func (e *Egress) send(key egressFlowKey, h stacklink.Header, payload datagram.Run) (*egressFlow, error) {
	ttl := e.probeTTL(h.TTL, key.to.Addr())
	if ttl == 1 {
		e.cfg.Drops.Add(drops.TTLExpired, 1)
		e.timeExceeded(key, payload.Data, e.gatewayOf(key.client.Addr()))
		return nil, nil
	}
	f, err := e.flow(key)
	if err != nil {
		return nil, err
	}
	if s := f.socket; s != nil {
		if key.protocol == encap.ProtocolUDP && s.df.Swap(h.InsistsOnDF) != h.InsistsOnDF {
			s.SetDF(h.InsistsOnDF)
		}
		f.followTTL(ttl)
	}
	datagram.Deliver(f, payload)
	return f, nil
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
	f.socket.Control(func(fd int) {
		_ = unix.SetsockoptInt(fd, level, queue, 1)
		_ = unix.SetsockoptInt(fd, level, limit, ttl-1)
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
			f.e.timeExceeded(f.key, q.sent, q.router)
		case q.errno == unix.ECONNREFUSED:
			f.e.unreachable(f.key.client.Addr(), f.key.to.Addr(), f.key.protocol, f.key.quote(q.sent), encap.PortUnreachable)
		case q.errno == unix.EMSGSIZE:
			f.tooBig(1)
		default:
			f.e.reportError(f.key, seqOf(q.sent), q.errno)
		}
	}
}

// A queuedError is an entry of a socket's error queue: see IP_RECVERR in ip(7).
type queuedError struct {
	errno  unix.Errno
	sent   []byte     // the beginning of the datagram or echo request, if the error quotes it
	router netip.Addr // the sender of "time exceeded"; zero for other errors
}

// nextError takes an error from the socket's queue. ok is false if the queue is empty.
func (s *datagramSocket) nextError() (q queuedError, ok bool) {
	const extendedErrLen = 16 // struct sock_extended_err, which the sender's address follows
	const controlRoom = 256   // the socket's other control messages come too
	sent, control := make([]byte, maxQuoted), make([]byte, controlRoom)
	var size, n int
	s.Control(func(fd int) { // n stays 0 after any error
		size, n, _, _, _ = unix.Recvmsg(fd, sent, control, unix.MSG_ERRQUEUE|unix.MSG_DONTWAIT)
	})
	messages, _ := unix.ParseSocketControlMessage(control[:n]) // the kernel has written them
	i := slices.IndexFunc(messages, func(m unix.SocketControlMessage) bool {
		h := m.Header
		return h.Level == unix.SOL_IP && h.Type == unix.IP_RECVERR || h.Level == unix.SOL_IPV6 && h.Type == unix.IPV6_RECVERR
	})
	if i < 0 || len(messages[i].Data) < extendedErrLen+unix.SizeofSockaddrInet4 {
		return q, false
	}
	b := messages[i].Data
	q.errno, q.sent = unix.Errno(binary.NativeEndian.Uint32(b)), sent[:size]
	origin, kind, sender := b[4], b[5], b[extendedErrLen:]
	switch {
	case origin == unix.SO_EE_ORIGIN_ICMP && kind == uint8(header.ICMPv4TimeExceeded):
		q.router = netip.AddrFrom4([4]byte(sender[4:]))
	case origin == unix.SO_EE_ORIGIN_ICMP6 && kind == uint8(header.ICMPv6TimeExceeded):
		q.router = netip.AddrFrom16([16]byte(sender[8:]))
	}
	return q, true
}

// timeExceeded tells the client of a flow that a probe with the payload sent has ended at a router.
func (e *Egress) timeExceeded(key egressFlowKey, sent []byte, router netip.Addr) {
	e.sendError(key.client.Addr(), key.to.Addr(), key.protocol, key.quote(sent), func(dst []byte, about encap.IP) int {
		return encap.PutTimeExceeded(dst, about, router)
	})
}

// quote returns the beginning of the client's datagram or echo request, of which the flow's socket has sent the payload sent.
func (k egressFlowKey) quote(sent []byte) []byte {
	sent = sent[:min(len(sent), maxQuoted)]
	if k.protocol != encap.ProtocolUDP {
		return append(headOfPing(k.client, seqOf(sent)), sent[min(len(sent), icmpHeaderLen):]...)
	}
	datagram := encap.UDP(append(headOfDatagram(k.client, k.to), sent...))
	datagram.SetLength(len(datagram))
	return datagram
}

// seqOf returns the sequence number of an echo request, or 0 if it is too short.
func seqOf(request []byte) uint16 {
	if len(request) < icmpHeaderLen {
		return 0
	}
	return binary.BigEndian.Uint16(request[6:])
}
