package discovery

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/ovnd/ovnd/discovery/link"
	"github.com/ovnd/ovnd/encap"
)

const (
	// tlsHandshake is the first byte of a TLS connection. Memberlist's connections begin
	// with a message type, which is below 0x10, or with 0xf4 before a label.
	tlsHandshake = 0x16
	// firstByteTimeout limits the wait for a connection's first byte, like memberlist's
	// own time limit.
	firstByteTimeout = 10 * time.Second
	// maxDatagram is the size of the largest datagram in bytes.
	maxDatagram = 1 << 16
)

// A Link carries packets between nodes that NAT separates.
type Link interface {
	// Crosses reports whether NAT separates this node from the node with an address in
	// gossip, so that packets go by Send.
	Crosses(addr netip.Addr) bool
	// Send sends an IPv6 packet to the node with an address in gossip. It does not block
	// nor keep the packet.
	Send(to netip.Addr, packet []byte)
	// AcceptTLS takes a connection to the gossip port that begins with a TLS handshake.
	AcceptTLS(conn net.Conn)
}

// ReceiveLink takes a packet that another node sent by its Link. from is that node's
// address in gossip. Packets are lost while gossip does not run.
func (d *Discovery) ReceiveLink(from netip.Addr, packet []byte) {
	if s := d.cfg.linkStack.Load(); s != nil {
		s.Receive(from, packet)
	}
}

// linked is the part of a transport that reaches nodes by a Link.
type linked struct {
	Link
	stack   *link.Stack
	detours *detours                    // nil: only nodes behind NAT are reached by the link
	current *atomic.Pointer[link.Stack] // receives the packets of other nodes
	packets chan *memberlist.Packet     // from these nodes and from the sockets
}

// openLink returns nil if there is no Link.
func openLink(cfg *Config) (*linked, error) {
	if cfg.Link == nil {
		return nil, nil
	}
	stack, err := link.New(netip.AddrPortFrom(cfg.AdvertiseAddr, cfg.Port), cfg.Link.Send)
	if err != nil {
		return nil, err
	}
	cfg.linkStack.Store(stack)
	return &linked{Link: cfg.Link, stack: stack, detours: cfg.detours, current: cfg.linkStack, packets: make(chan *memberlist.Packet)}, nil
}

func (l *linked) close() {
	l.current.CompareAndSwap(l.stack, nil)
	l.stack.Close()
}

// route returns the address in addr, and whether packets to it go by the link. Other
// packets go by the sockets, but never to an address that only exists in gossip.
func (t *transport) route(addr string) (to netip.AddrPort, byLink bool, err error) {
	to, err = netip.ParseAddrPort(addr)
	if err != nil {
		return to, false, nil // a host name
	}
	to = netip.AddrPortFrom(to.Addr().Unmap(), to.Port())
	byLink = t.linked != nil && t.linked.Crosses(to.Addr())
	if !byLink && encap.IsNodeAddr(to.Addr()) {
		// Not a net.OpError: memberlist would suspect the node.
		return to, false, fmt.Errorf("node %s is behind NAT, and there is no link to it", to.Addr())
	}
	return to, byLink, nil
}

// mayDetour reports whether the link may replace the port of a node with a real address.
func (t *transport) mayDetour(to netip.AddrPort) bool {
	return to.IsValid() && t.linked != nil && t.linked.detours != nil && !t.linked.Crosses(to.Addr())
}

// WriteTo implements [memberlist.Transport].
func (t *transport) WriteTo(b []byte, addr string) (time.Time, error) {
	return t.WriteToAddress(b, memberlist.Address{Addr: addr})
}

// WriteToAddress implements [memberlist.NodeAwareTransport].
func (t *transport) WriteToAddress(b []byte, addr memberlist.Address) (time.Time, error) {
	to, byLink, err := t.route(addr.Addr)
	switch {
	case err != nil:
		return time.Time{}, err
	case byLink:
		err = t.linked.stack.WriteTo(b, to)
		return time.Now(), err
	case t.mayDetour(to):
		return t.writeDetour(b, addr, to)
	}
	return t.NodeAwareTransport.WriteToAddress(b, addr)
}

// DialTimeout implements [memberlist.Transport].
func (t *transport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return t.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}

// dial connects to a node by the link or a socket.
func (t *transport) dial(addr memberlist.Address, timeout time.Duration) (net.Conn, error) {
	to, byLink, err := t.route(addr.Addr)
	switch {
	case err != nil:
		return nil, err
	case byLink:
		ctx, cancel := context.WithTimeout(t.closing, timeout)
		defer cancel()
		return t.linked.stack.Dial(ctx, to)
	case t.mayDetour(to):
		return t.dialDetour(addr, to, timeout)
	}
	return t.NodeAwareTransport.DialAddressTimeout(addr, timeout)
}

// PacketCh implements [memberlist.Transport].
func (t *transport) PacketCh() <-chan *memberlist.Packet {
	if t.linked == nil {
		return t.NodeAwareTransport.PacketCh()
	}
	return t.linked.packets
}

// forwardPackets passes on the sockets' packets until the transport is closed.
func (t *transport) forwardPackets() {
	for {
		select {
		case p := <-t.NodeAwareTransport.PacketCh():
			if from, ok := p.From.(*net.UDPAddr); ok && t.linked.detours != nil {
				t.linked.detours.heardPort(from.AddrPort().Addr().Unmap())
			}
			t.deliverPacket(p)
		case <-t.closing.Done():
			return
		}
	}
}

// receiveLinked passes on the link's packets until the transport is closed.
func (t *transport) receiveLinked() {
	b := make([]byte, maxDatagram)
	for {
		n, from, err := t.linked.stack.ReadFrom(b)
		if err != nil {
			return
		}
		datagram := b[:n]
		if n > 0 && t.mayDetour(from) {
			datagram = t.linked.detours.heardLink(from.Addr(), datagram, time.Now())
		}
		if len(datagram) > 0 {
			t.deliverPacket(&memberlist.Packet{Buf: slices.Clone(datagram), From: net.UDPAddrFromAddrPort(from), Timestamp: time.Now()})
		}
	}
}

func (t *transport) deliverPacket(p *memberlist.Packet) {
	select {
	case t.linked.packets <- p:
	case <-t.closing.Done():
	}
}

// acceptLinked passes on the link's connections until the transport is closed.
func (t *transport) acceptLinked() {
	for {
		conn, err := t.linked.stack.Accept()
		if err != nil {
			return
		}
		if s := t.limits.admit(conn); s != nil {
			t.deliver(s)
		} else {
			conn.Close()
		}
	}
}

// sort passes a connection to memberlist, or to the Link if it begins with a TLS
// handshake. The stream limits apply until then.
func (t *transport) sort(s *stream) {
	first, err := t.peek(s.Conn)
	switch {
	case err != nil:
		_ = s.Close()
	case first == tlsHandshake:
		s.release()
		go t.linked.AcceptTLS(s.Conn)
	default:
		t.deliver(s)
	}
}

// peek waits for the first byte of a connection and leaves it unread.
func (t *transport) peek(conn net.Conn) (first byte, err error) {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return 0, fmt.Errorf("connection of type %T is not a socket", conn)
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0, err
	}
	if err := conn.SetReadDeadline(time.Now().Add(firstByteTimeout)); err != nil {
		return 0, err
	}
	stop := context.AfterFunc(t.closing, func() { _ = conn.SetReadDeadline(time.Now()) })
	defer stop()

	var b [1]byte
	var n int
	var failed error
	if err := raw.Read(func(fd uintptr) (done bool) {
		failed = syscall.EINTR
		for failed == syscall.EINTR {
			n, _, failed = syscall.Recvfrom(int(fd), b[:], syscall.MSG_PEEK)
		}
		return failed != syscall.EAGAIN
	}); err != nil {
		return 0, err
	}
	if failed == nil && n == 0 {
		failed = net.ErrClosed
	}
	if failed != nil {
		return 0, failed
	}
	return b[0], conn.SetReadDeadline(time.Time{})
}
