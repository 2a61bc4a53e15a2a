package netstack

import (
	"errors"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/packet/ip6"
	"github.com/ovnd/ovnd/internal/policy/allowlist"
	"github.com/ovnd/ovnd/internal/udp/datagram"
	"github.com/ovnd/ovnd/internal/udp/udpflow"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

// An egressFlowKey identifies a flow by the addresses of both ends. For pings the
// client's port is the echo identifier, and the far end has no port.
type egressFlowKey struct {
	protocol   uint8
	client, to netip.AddrPort
}

func (k egressFlowKey) sandbox() netip.Addr { return ip6.BridgeAddr(k.client.Addr()) }

func (k egressFlowKey) server() netip.AddrPort { return k.to }

// An egressFlow forwards datagrams between a port of a sandbox and one outside, through
// a socket of the host.
type egressFlow struct {
	udpflow.RelayFlow
	e         *Egress
	key       egressFlowKey
	target    netip.AddrPort // key.to, as the host knows it
	pass      allowlist.Pass
	socket    *datagramSocket // nil if it uses that of a published port
	published *udpRelay       // that port, or nil
}

var errEgressRefused = errors.New("egress: sandboxes may not reach this address")

// openFlowOf returns the flow of a datagram if that can take it without further ado, and otherwise nil.
func (e *Egress) openFlowOf(d stacklink.Datagram) datagram.Receiver {
	key := egressFlowKey{encap.ProtocolUDP, d.From, d.To}
	ttl := e.probeTTL(d.TTL, d.To.Addr())
	if f, ok := e.flows.Get(key); ok && f.socket.df.Load() == d.InsistsOnDF && int(f.socket.ttl.Load()) == ttl {
		return f
	}
	if f, ok := e.calls.Get(key); ok && ttl != 1 { // send answers a TTL of 1; a shared socket cannot follow other TTLs
		return f
	}
	return nil
}

// handleUDP handles the datagrams that openFlowOf leaves to gVisor. It returns false to make gVisor answer with "port
// unreachable".
func (e *Egress) handleUDP(id stack.TransportEndpointID, p *stack.PacketBuffer) bool {
	d, done := e.loop.udp.Handle(id, p)
	if done {
		return true
	}
	key := egressFlowKey{encap.ProtocolUDP, d.From, d.To}
	_, err := e.send(key, d.Header, d.Run)
	if errors.Is(err, errEgressRefused) && e.isMachine(d.To.Addr()) {
		e.cfg.Drops.Add(drops.PortClosed, 1)
		return false
	}
	e.flowFailed(key, 0, 1, err)
	return true
}

// lost counts datagrams that the flow's socket has refused.
func (f *egressFlow) lost(r datagram.Run, err error) {
	switch {
	case f.key.protocol != encap.ProtocolUDP:
		f.e.flowFailed(f.key, seqOf(r.Data), 1, err)
	case errors.Is(err, unix.EMSGSIZE) && f.socket != nil:
		f.tooBig(r.Count())
	default:
		f.e.flowFailed(f.key, 0, r.Count(), err)
	}
}

// answerLost counts answers that the stack could not send.
func (f *egressFlow) answerLost(r datagram.Run, err error) {
	why := drops.PortClosed
	if errors.Is(err, unix.EMSGSIZE) {
		why = drops.Oversize
	}
	f.e.cfg.Drops.Add(why, r.Count())
}

// tooBig counts datagrams that did not fit the host's path, and tells the client the path's MTU.
func (f *egressFlow) tooBig(datagrams int) {
	f.e.counters.datagramsLost.Add(uint64(datagrams))
	f.e.cfg.Drops.Add(drops.TooBig, datagrams)
	if mtu := f.socket.pathMTU(f.key.to.Addr().Is6()); mtu > 0 {
		f.e.tooBigUDP(f.key.client, f.key.to, mtu)
	}
}

// flowFailed counts datagrams that could not be sent, and sends the client the
// matching ICMP error, if there is one. seq is the sequence number of a ping.
func (e *Egress) flowFailed(key egressFlowKey, seq uint16, datagrams int, err error) {
	if err == nil {
		return
	}
	why := egressDrop(err)
	e.cfg.Drops.Add(why, datagrams)
	switch why {
	case drops.SocketFull, drops.TooBig:
		e.counters.datagramsLost.Add(uint64(datagrams))
	case drops.NoSocket:
		e.shortage(key.to, err)
	default:
		e.reportError(key, seq, err)
	}
}

// egressDrop returns the reason to drop a datagram whose flow has returned err.
func egressDrop(err error) drops.Reason {
	_, unreachable := unreachableBy(err)
	switch {
	case errors.Is(err, udpflow.ErrClosed), errors.Is(err, net.ErrClosed):
		return drops.PortClosed
	case errors.Is(err, udpflow.ErrFull):
		return drops.FlowsFull
	case errors.Is(err, errEgressRefused):
		return drops.EgressRefused
	case errors.Is(err, unix.EAGAIN), errors.Is(err, unix.ENOBUFS), errors.Is(err, udpflow.ErrQueueFull):
		return drops.SocketFull
	case errors.Is(err, unix.EMSGSIZE):
		return drops.TooBig
	case unreachable, errors.Is(err, unix.ECONNREFUSED):
		return drops.SendFailed
	}
	return drops.NoSocket
}

// reportError sends the client the ICMP error that matches err, if there is one.
func (e *Egress) reportError(key egressFlowKey, seq uint16, err error) {
	why, ok := unreachableBy(err)
	switch {
	case errors.Is(err, errEgressRefused):
		why = encap.AdminProhibited
	case errors.Is(err, unix.ECONNREFUSED):
		why = encap.PortUnreachable
	case !ok:
		return
	}
	if key.protocol != encap.ProtocolUDP {
		e.unreachablePing(key.client, key.to, seq, why)
		return
	}
	e.unreachableUDP(key.client, key.to, why)
	if why == encap.NetUnreachable && key.to.Addr().Is6() {
		// Linux hides "no route" from most UDP sockets. The client would wait before it tries IPv4.
		e.unreachableUDP(key.client, key.to, encap.PortUnreachable)
	}
}

// flow returns the flow for key, and opens one if there is none.
func (e *Egress) flow(key egressFlowKey) (*egressFlow, error) {
	for _, open := range []*udpflow.Relay[egressFlowKey, *egressFlow]{e.flows, e.calls} {
		if f, ok := open.Get(key); ok {
			return f, nil
		}
	}
	target, ok := e.target(key.protocol, key.to)
	if !ok {
		e.refuse(key.to)
		return nil, errEgressRefused
	}
	f := &egressFlow{e: e, key: key, target: target}
	f.Client, f.Lost, f.AnswerLost = e.loop.udp.To(key.to, key.client), f.lost, f.answerLost
	relay := e.flows
	if key.protocol != encap.ProtocolUDP {
		f.Client, f.Brief = pingSender{f}, true
	} else if f.published = f.publishedSocket(); f.published != nil {
		f.End, relay = &call{relay: f.published, peer: target}, e.calls
	}
	return relay.Flow(key, func() (*egressFlow, error) { return f, f.open() })
}

// open checks the sandbox's list of allowed hosts, and opens a socket unless the flow has that of a published port.
// Its table is locked, so a change of the list finds the flow.
func (f *egressFlow) open() (err error) {
	e, key, target := f.e, f.key, f.target
	if !e.cfg.Guards.Admit(&f.pass, key.protocol, key.client, key.to) {
		e.counters.refused.Add(1)
		return errEgressRefused
	}
	if f.End == nil {
		if f.socket, err = e.open(key.protocol, e.sourceFor(target), target); err != nil {
			return err
		}
		f.End, f.Report = f.socket, f.report
	}
	e.counters.flows.Add(1)
	return nil
}

// report passes an ICMP error of the outside on to the client.
func (f *egressFlow) report(err error) {
	if f.Patient.Load() { // followTTL has turned on the socket's error queue
		f.reportQueued()
		return
	}
	if errors.Is(err, unix.EMSGSIZE) {
		f.tooBig(1)
		return
	}
	f.e.reportError(f.key, 0, err)
}
