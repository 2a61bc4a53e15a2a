package datagram

import (
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// A Conn is the socket of one flow. It implements [End].
type Conn struct {
	*Socket
	to    atomic.Pointer[peer] // only a loose socket changes it
	local netip.AddrPort
	// loose means that the socket is not connected, and takes answers from two addresses.
	loose bool
}

// loopbackIndex is the index of the loopback device, in network byte order.
var loopbackIndex = [4]byte{3: 1}

// conns has the open Conns of UDP by their local port.
var conns = struct {
	sync.Mutex
	byPort map[uint16][]*Conn
}{byPort: make(map[uint16][]*Conn)}

// NewConn returns the Conn that owns fd, which is a blocking UDP or ping socket, connected to an address.
func NewConn(fd int, to netip.AddrPort, isUDP bool) *Conn { return newConn(fileOf(fd), to, isUDP) }

func socketEnd(c io.ReadWriteCloser) End {
	if udp, ok := c.(*net.UDPConn); ok {
		if to, ok := udp.RemoteAddr().(*net.UDPAddr); ok && to.Zone == "" {
			return newConn(udp, to.AddrPort(), true)
		}
	}
	return nil
}

func newConn(f file, to netip.AddrPort, isUDP bool) *Conn {
	to = netip.AddrPortFrom(to.Addr().Unmap(), to.Port())
	s := newSocket(f, to.Addr().Is6(), isUDP)
	c := &Conn{Socket: s}
	c.to.Store(s.peer(Route{Peer: to}))
	if !isUDP {
		return c
	}
	if c.local = s.LocalAddr(); to.Addr().IsLoopback() && !c.local.Addr().IsLoopback() {
		c.loosen()
	}
	conns.Lock()
	defer conns.Unlock()
	conns.byPort[c.local.Port()] = append(conns.byPort[c.local.Port()], c)
	return c
}

// loosen replaces a connected socket with an unconnected one, if the socket sends to loopback from another address of
// the machine, as in a sidecar. A server that listens on all addresses then answers from the client's own address, and
// a connected socket would drop that answer. Disconnecting is not enough, because IPv6 keeps the peer's address.
func (c *Conn) loosen() {
	s, err := Listen(netip.AddrPortFrom(c.local.Addr(), 0), false)
	if err != nil {
		return // other servers' answers still pass
	}
	s.Control(func(fd int) { // for ICMP errors, although it is not connected; one of the two fails
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_RECVERR, 1)
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_RECVERR, 1)
		// A server that is bound to the loopback device gets datagrams to the machine's address only by that device.
		_ = unix.SetsockoptInet4Addr(fd, unix.IPPROTO_IP, unix.IP_UNICAST_IF, loopbackIndex)
	})
	_ = c.Socket.Close()
	c.Socket, c.local, c.loose = s, s.LocalAddr(), true
	c.to.Store(s.peer(c.self().route))
}

func (c *Conn) self() *peer { return c.to.Load() }

// SendRuns implements [Sender].
func (c *Conn) SendRuns(list []Queued) int { return c.self().SendRuns(list) }

// follow sends later datagrams to the address from which the server has answered. If the server has connected its
// socket to the client, it no longer receives at loopback.
func (c *Conn) follow(server netip.AddrPort) {
	if c.self().route.Peer != server {
		c.to.Store(c.peer(Route{Peer: server}))
	}
}

// An errorQueue is the listener of a socket with IP_RECVERR. It empties the socket's error queue, which would otherwise
// fill the receive buffer.
type errorQueue struct {
	Listener
	socket *Socket
}

func (q errorQueue) Fail(err error) {
	q.socket.Control(func(fd int) {
		for empty := error(nil); empty == nil; {
			_, _, _, _, empty = unix.Recvmsg(fd, nil, nil, unix.MSG_ERRQUEUE|unix.MSG_DONTWAIT)
		}
	})
	q.Listener.Fail(err)
}

// Listen implements [End].
func (c *Conn) Listen(l Listener) {
	if c.listener = l; c.loose {
		c.listener = errorQueue{l, c.Socket}
	}
	dialed := c.self().route.Peer
	err := c.Poll(func(out *Batch, from Route, r Run) {
		if c.loose {
			if from.Peer != dialed && from.Peer != netip.AddrPortFrom(c.local.Addr(), dialed.Port()) {
				return
			}
			c.follow(from.Peer)
		}
		l.Receive(out, r)
	})
	if err != nil {
		l.Fail(err)
	}
}

// Close implements [End].
func (c *Conn) Close() error {
	conns.Lock()
	port := c.local.Port()
	if conns.byPort[port] = slices.DeleteFunc(conns.byPort[port], func(o *Conn) bool { return o == c }); len(conns.byPort[port]) == 0 {
		delete(conns.byPort, port)
	}
	conns.Unlock()
	return c.Socket.Close()
}

// ReleasePort ends the flows whose sockets have a local port, so that the node can publish that port. The next
// datagrams of those flows get other ports. It reports whether there was such a flow.
func ReleasePort(port uint16) bool {
	conns.Lock()
	found := slices.Clone(conns.byPort[port])
	conns.Unlock()
	for _, c := range found {
		c.mu.RLock()
		isListening := c.handle != nil
		c.mu.RUnlock()
		if isListening {
			c.listener.Fail(net.ErrClosed)
		}
		_ = c.Close()
	}
	return len(found) > 0
}
