package netstack

import (
	"errors"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/netutil/drops"
	"github.com/ovnd/ovnd/internal/stacklink"
	"github.com/ovnd/ovnd/netstack/udpflow"
)

// An egressFlowKey identifies a flow by the addresses of both ends. For pings the
// client's port is the echo identifier, and the far end has no port.
type egressFlowKey struct {
	protocol   uint8
	client, to netip.AddrPort
}

func (k egressFlowKey) sandbox() netip.Addr { return k.client.Addr() }

// An egressFlow forwards datagrams between a port of a sandbox and one outside, through
// a socket of the host. A goroutine forwards the answers.
type egressFlow struct {
	udpflow.Activity
	e       *Egress
	key     egressFlowKey
	socket  *datagramSocket
	route   *stack.Route // to the client, from the far end's address
	unwatch func()       // ends the counting of the socket's drops
}

// Close implements [udpflow.Flow]. It makes receive return.
func (f *egressFlow) Close() {
	f.unwatch()
	f.socket.close()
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
	f, err := e.flow(key)
	if errors.Is(err, errEgressRefused) && to.Addr() == e.gateway {
		e.cfg.Drops.Add(drops.PortClosed, 1)
		return false
	}
	if err == nil {
		f.followDF(p)
		err = f.send(payload)
	}
	if errors.Is(err, unix.EMSGSIZE) {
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
	if mtu := f.socket.pathMTU(); mtu > 0 {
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
	if key.protocol == encap.ProtocolUDP {
		e.unreachableUDP(key.client, key.to, why)
	} else {
		e.unreachablePing(key.client, key.to, seq, why)
	}
}

// flow returns the flow for key, and opens one if there is none.
func (e *Egress) flow(key egressFlowKey) (*egressFlow, error) {
	f, isNew, err := e.flows.GetOrOpen(key, func() (*egressFlow, error) {
		target, ok := e.target(key.protocol, key.to)
		if !ok {
			e.refuse(key.to)
			return nil, errEgressRefused
		}
		f, err := e.beginFlow(key, target)
		if err == nil {
			e.work.Add(1) // under the table's lock, so that nothing is added after its Close
		}
		return f, err
	})
	if isNew {
		e.counters.flows.Add(1)
		go func() {
			defer e.work.Done()
			f.receive()
		}()
	}
	return f, err
}

// beginFlow opens a socket and returns a flow that uses it.
func (e *Egress) beginFlow(key egressFlowKey, target netip.AddrPort) (*egressFlow, error) {
	route, terr := e.stack.FindRoute(nic, stacklink.ToAddr(key.to.Addr()), stacklink.ToAddr(key.client.Addr()), stacklink.ProtocolOf(key.client.Addr()), false)
	if terr != nil {
		return nil, stacklink.ToError(terr)
	}
	socket, err := e.open(key.protocol, target)
	if err != nil {
		route.Release()
		return nil, err
	}
	return &egressFlow{e: e, key: key, socket: socket, route: route, unwatch: e.cfg.Drops.WatchSocket(drops.SocketOverflow, socket.file)}, nil
}

// send sends the client's datagram. It does not block.
func (f *egressFlow) send(payload []byte) error {
	f.Sent()
	err := f.socket.send(payload)
	if errors.Is(err, unix.ECONNREFUSED) {
		// The error was about an earlier datagram.
		f.e.reportError(f.key, 0, err)
		err = f.socket.send(payload)
	}
	return err
}

// receive forwards answers until the flow ends.
func (f *egressFlow) receive() {
	defer f.route.Release()
	defer f.Close()
	defer f.e.flows.Remove(f.key, f)
	for {
		switch err := f.socket.receive(f.deliver); {
		case err == nil:
		case errors.Is(err, unix.EMSGSIZE):
			f.tooBig() // a router has said so
		case errors.Is(err, unix.ECONNREFUSED):
			f.e.reportError(f.key, 0, err)
		default:
			f.e.reportError(f.key, 0, err)
			return
		}
	}
}

// deliver sends a datagram or an ICMP message to the client.
func (f *egressFlow) deliver(b []byte) {
	if f.key.protocol != encap.ProtocolUDP {
		f.Sent() // a ping then times out like a flow without an answer
		f.deliverPing(b)
		return
	}
	f.Received()
	if len(b) > maxDatagram4 && f.key.client.Addr().Is4() {
		f.e.cfg.Drops.Add(drops.Oversize, 1)
		return
	}
	writeUDP(f.route, f.key.to.Port(), f.key.client.Port(), b)
}
