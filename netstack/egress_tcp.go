package netstack

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/packet/ip6"
	"github.com/ovnd/ovnd/internal/policy/allowlist"
	"github.com/ovnd/ovnd/internal/proc/budget"
	"github.com/ovnd/ovnd/internal/tcp/splice"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// keepAliveIdle is the silence after which an end of a connection is probed.
const keepAliveIdle = 2 * time.Minute

// handleTCP handles each TCP segment that belongs to no connection. It returns false to
// make gVisor answer with a reset.
func (e *Egress) handleTCP(id stack.TransportEndpointID, p *stack.PacketBuffer) bool {
	segment := encap.TCP(p.TransportHeader().Slice())
	if !isSYN(segment) {
		return false
	}
	from, to := clientOf(id)
	target, ok := e.target(encap.ProtocolTCP, to)
	if !ok {
		e.refuse(to)
		if e.isGateway(to.Addr()) || !e.inSubnet(to.Addr()) {
			return false
		}
		// A reset would come from another sandbox's address, which the switch drops.
		e.unreachableTCP(from, to, segment.Seq(), encap.AdminProhibited)
		return true
	}
	c := &egressConn{e: e, from: from, to: to, target: target}
	if !e.cfg.Guards.Admit(&c.pass, encap.ProtocolTCP, from, to) {
		e.counters.refused.Add(1)
		return false
	}
	switch e.conns.admit(id, segment.Seq(), &e.work) {
	case repeated:
		return true
	case refused:
		e.counters.overCap.Add(1)
		e.cfg.Drops.Add(drops.ConnectionsFull, 1)
		return true // the client repeats its SYN
	case admitted:
	}
	c.client.open(e.loop, id, p, c.dial)
	return true
}

// An egressConn is a connection between a sandbox and the outside. The loop runs it.
type egressConn struct {
	proxyConn
	client   clientConn
	e        *Egress
	from, to netip.AddrPort // as the sandbox sees them
	target   netip.AddrPort // that the host dials
	pass     allowlist.Pass
	check    helloCheck
	timeout  *time.Timer // while the socket connects
	timedOut atomic.Bool
	probed   bool // keepalives are on for both ends; only Run's goroutine uses it
}

// dial begins to connect to the outside. The client's handshake is completed only after
// that one, so that the client sees a refusal as such.
func (c *egressConn) dial() {
	open, pending := c.e.conns.count()
	err := budget.Egress.AdmitShare(open + pending)
	if err != nil {
		c.refuse(err)
		return
	}
	if c.socket, err = dialHost(c.e.sourceFor(c.target), c.target); errors.Is(err, errConnecting) {
		if err = c.client.watch(c.socket.raw.descriptor(), socketConnected); err == nil {
			c.timeout = time.AfterFunc(c.e.cfg.DialTimeout, func() { c.timedOut.Store(true); c.client.wake() })
			c.client.next = c.awaitServer
			c.awaitServer()
			return
		}
	}
	c.dialed(err)
}

// awaitServer goes on if the handshake with the outside has ended.
func (c *egressConn) awaitServer() {
	var err error
	switch {
	case c.client.loop.closing:
		err = net.ErrClosed
	case c.timedOut.Load():
		err = unix.ETIMEDOUT
	case !c.client.socketEvent.Swap(false):
		return
	default:
		if err = connected(c.socket.raw.descriptor(), c.socket.to); errors.Is(err, errConnecting) {
			return
		}
	}
	c.timeout.Stop()
	c.dialed(os.NewSyscallError("connect", err))
}

// dialed answers the client's SYN with the result of the handshake with the outside.
func (c *egressConn) dialed(err error) {
	if err == nil {
		c.client.accept(c.established)
		return
	}
	if c.socket != nil {
		_ = c.socket.Close()
	}
	c.refuse(err)
}

// established begins to copy if the client has completed its handshake.
func (c *egressConn) established(ok bool) {
	e := c.e
	if !ok {
		splice.Reset(c.socket)
		c.fail()
		return
	}
	c.join(&c.client, c.socket)
	if c.pass.WantsHello() {
		c.check = helloCheck{pass: &c.pass, denials: &e.counters.refused, out: &c.writer}
		c.hello = &c.check
	}
	switch {
	case !e.conns.add(c):
		e.counters.overCap.Add(1)
		c.reset()
	case !c.pass.Valid(): // the list has changed during the dial
		e.counters.refused.Add(1)
		c.reset()
	default:
		e.counters.connections.Add(1)
	}
	e.conns.removePending(c.client.id)
	c.carry(e.pool, func() {
		e.conns.remove(c)
		e.work.Done()
	})
}

// fail removes a connection that was not established, and returns the sequence number of its SYN.
func (c *egressConn) fail() (seq uint32) {
	defer c.e.work.Done()
	return c.e.conns.removePending(c.client.id)
}

// refuse tells the client why the connection to the outside failed.
func (c *egressConn) refuse(err error) {
	e := c.e
	why, unreachable := unreachableBy(err)
	switch {
	case errors.Is(err, unix.ECONNREFUSED), errors.Is(err, unix.ECONNRESET):
		e.counters.unreachable.Add(1)
		if e.refused != nil {
			e.refused(c.to)
		}
		c.client.refuse()
		c.fail()
		return
	case budget.IsShortage(err):
		e.shortage(c.to, err)
		c.client.refuse()
		c.fail()
		return
	case unreachable && why == encap.NetUnreachable:
		e.counters.unreachable.Add(1)
		c.refuseWithoutRoute()
		return
	case errors.Is(err, net.ErrClosed):
	case errors.Is(err, unix.ETIMEDOUT):
		// The client gets no answer, as it would without the egress.
		e.counters.timeouts.Add(1)
	case unreachable:
		e.counters.unreachable.Add(1)
	default:
		e.shortage(c.to, err)
	}
	c.client.ignore()
	if seq := c.fail(); unreachable {
		e.unreachableTCP(c.from, c.to, seq, why)
	}
}

// refuseWithoutRoute makes the client try its next address at once, which may be of the other family. The ICMP error
// alone could cost a second: its rate is limited, and Linux ignores one that arrives before connect has returned.
func (c *egressConn) refuseWithoutRoute() {
	c.e.unreachableTCP(c.from, c.to, encap.TCP(c.client.syn.TransportHeader().Slice()).Seq(), encap.NetUnreachable)
	c.client.refuse()
	c.fail()
}

// unreachableBy returns the ICMP error that corresponds to err. It returns false for
// temporary errors of this host, such as too many open files.
func unreachableBy(err error) (encap.Unreachable, bool) {
	switch {
	case errors.Is(err, unix.ENETUNREACH), errors.Is(err, unix.ENETDOWN), errors.Is(err, unix.EAFNOSUPPORT):
		return encap.NetUnreachable, true
	case errors.Is(err, unix.EHOSTUNREACH), errors.Is(err, unix.EHOSTDOWN), errors.Is(err, unix.EINVAL):
		return encap.HostUnreachable, true
	case errors.Is(err, unix.EPERM), errors.Is(err, unix.EACCES):
		return encap.AdminProhibited, true // by a firewall rule of the host
	}
	return 0, false
}

// probe turns on keepalives for both ends of connections that have lasted a second.
// Shorter ones do without, which saves system calls.
func (e *Egress) probe() {
	e.conns.each(func(c *egressConn) bool { return !c.probed }, func(c *egressConn) {
		c.probed = true
		stacklink.SetKeepAlive(c.ep, keepAliveIdle)
		setHostKeepAlive(c.far, keepAliveIdle)
	})
}

// resetUnreachableClients resets the connections that have data for a task that has ended. Its kernel would answer
// that data with a reset, but it has gone with the task.
func (e *Egress) resetUnreachableClients() {
	e.conns.each(func(c *egressConn) bool { return e.cfg.Guards.HasLeft(&c.pass) }, func(c *egressConn) {
		if stacklink.HasUnackedData(c.ep) && !c.HasLastData(splice.SideA) {
			c.reset()
		}
	})
}

func (c *egressConn) sender() netip.Addr { return ip6.BridgeAddr(c.from.Addr()) }
func (c *egressConn) opened()            {}
func (c *egressConn) closed()            {}
