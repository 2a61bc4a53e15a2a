package netstack

import (
	"errors"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/netutil/drops"
	"github.com/ovnd/ovnd/internal/netutil/ip6"
	"github.com/ovnd/ovnd/internal/netutil/udpflow"
	"github.com/ovnd/ovnd/internal/netutil/udprelay"
	"github.com/ovnd/ovnd/internal/stacklink"
	"github.com/ovnd/ovnd/internal/traffic/allowlist"
)

// An egressFlowKey identifies a flow by the addresses of both ends. For pings the
// client's port is the echo identifier, and the far end has no port.
type egressFlowKey struct {
	protocol   uint8
	client, to netip.AddrPort
}

func (k egressFlowKey) sandbox() netip.Addr { return ip6.BridgeAddr(k.client.Addr()) }

// An egressFlow forwards datagrams between a port of a sandbox and one outside, through
// a socket of the host.
type egressFlow struct {
	udprelay.Flow
	e      *Egress
	key    egressFlowKey
	pass   allowlist.Pass
	socket *datagramSocket
	route  *stack.Route // to the client, from the far end's address
}

var errEgressRefused = errors.New("egress: sandboxes may not reach this address")

// handleUDP handles each datagram. It returns false to make gVisor answer with "port
// unreachable".
func (e *Egress) handleUDP(id stack.TransportEndpointID, p *stack.PacketBuffer) bool {
	from, to := clientOf(id)
	payload, ok := payloadUDP(p)
	if !ok {
		e.counters.datagramsLost.Add(1)
		e.cfg.Drops.Add(drops.StackMalformed, 1)
		return true
	}
	key := egressFlowKey{encap.ProtocolUDP, from, to}
	f, err := e.send(key, p, payload)
	if errors.Is(err, errEgressRefused) && e.isMachine(to.Addr()) {
		e.cfg.Drops.Add(drops.PortClosed, 1)
		return false
	}
	if f != nil && errors.Is(err, unix.EMSGSIZE) {
		f.tooBig()
	} else {
		e.flowFailed(key, 0, err)
	}
	return true
}

// followDF makes the flow's socket send with DF if the sender of p insists on it. Linux sets DF by default
// too, but then with a counter as the ID.
func (f *egressFlow) followDF(p *stack.PacketBuffer) {
	if !f.key.to.Addr().Is4() {
		return
	}
	ip := encap.IPv4(p.NetworkHeader().Slice())
	if df := ip.DontFragment() && ip.ID() == 0; f.socket.df.Swap(df) != df {
		setDF(f.socket.raw, df)
	}
}

// tooBig counts a datagram that did not fit the host's path, and tells the client the path's MTU.
func (f *egressFlow) tooBig() {
	f.e.counters.datagramsLost.Add(1)
	f.e.cfg.Drops.Add(drops.TooBig, 1)
	if mtu := f.socket.pathMTU(f.key.to.Addr().Is6()); mtu > 0 {
		f.e.tooBigUDP(f.key.client, f.key.to, mtu)
	}
}

// flowFailed counts a datagram that could not be sent, and sends the client the
// matching ICMP error, if there is one. seq is the sequence number of a ping.
func (e *Egress) flowFailed(key egressFlowKey, seq uint16, err error) {
	if err == nil {
		return
	}
	why := egressDrop(err)
	e.cfg.Drops.Add(why, 1)
	switch why {
	case drops.SocketFull, drops.TooBig:
		e.counters.datagramsLost.Add(1)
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
	case errors.Is(err, udpflow.ErrClosed), errors.Is(err, os.ErrClosed):
		return drops.PortClosed
	case errors.Is(err, udpflow.ErrFull):
		return drops.FlowsFull
	case errors.Is(err, errEgressRefused):
		return drops.EgressRefused
	case errors.Is(err, unix.EAGAIN), errors.Is(err, unix.ENOBUFS):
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
	return e.flows.Flow(key, func() (*egressFlow, error) { return e.openFlow(key) })
}

// openFlow opens a socket and returns a flow that uses it.
func (e *Egress) openFlow(key egressFlowKey) (*egressFlow, error) {
	target, ok := e.target(key.protocol, key.to)
	if !ok {
		e.refuse(key.to)
		return nil, errEgressRefused
	}
	f := &egressFlow{e: e, key: key}
	if !e.cfg.Guards.Admit(&f.pass, key.protocol, key.client, key.to) {
		e.counters.refused.Add(1)
		return nil, errEgressRefused
	}
	route, terr := e.stack.FindRoute(nic, stacklink.ToAddr(key.to.Addr()), stacklink.ToAddr(key.client.Addr()), stacklink.ProtocolOf(key.client.Addr()), false)
	if terr != nil {
		return nil, stacklink.ToError(terr)
	}
	socket, err := e.open(key.protocol, e.sourceFor(target), target)
	if err != nil {
		route.Release()
		return nil, err
	}
	e.counters.flows.Add(1)
	f.socket, f.route = socket, route
	f.Flow = udprelay.Flow{Conn: socket, Answer: f.deliverUDP, Report: f.report, Ended: route.Release}
	if key.protocol != encap.ProtocolUDP {
		f.Answer, f.Brief = f.deliverPing, true
	}
	return f, nil
}

// report passes an ICMP error of the outside on to the client.
func (f *egressFlow) report(err error) {
	if f.Patient.Load() {
		f.reportQueued()
		return
	}
	if errors.Is(err, unix.EMSGSIZE) {
		f.tooBig()
		return
	}
	f.e.reportError(f.key, 0, err)
}

// deliverUDP sends a datagram to the client.
func (f *egressFlow) deliverUDP(b []byte) {
	if len(b) > udprelay.MaxDatagram4 && f.key.client.Addr().Is4() {
		f.e.cfg.Drops.Add(drops.Oversize, 1)
		return
	}
	writeUDP(f.route, f.key.to.Port(), f.key.client.Port(), b)
}
