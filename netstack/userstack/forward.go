package userstack

import (
	"context"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/tcp/splice"
	"github.com/ovnd/ovnd/internal/udp/udpflow"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

const (
	// maxForwarded limits forwarded TCP connections. Further clients are reset.
	maxForwarded = 4096
	// maxHandshakes limits the clients that wait for a dial or a handshake. Further SYNs are
	// dropped.
	maxHandshakes = 1024
	// forwardDialTimeout limits the dial for one client.
	forwardDialTimeout = 10 * time.Second
)

// A forwarder serves the ports that have no socket.
type forwarder struct {
	stack *Stack
	dial  func(ctx context.Context, network string, port uint16) (net.Conn, error)
	tcp   *tcp.Forwarder
	flows *udpflow.Relay[flowKey, *udpflow.RelayFlow]

	conns     atomic.Int64
	overLimit atomic.Uint64  // SYNs and datagrams refused by a limit
	failed    atomic.Uint64  // SYNs and datagrams that the target did not take
	overflow  drops.Counters // answers that the kernel has dropped at the sockets of flows
}

// Forward serves all ports that have no listener. For each TCP connection and UDP flow it calls
// dial with "tcp" or "udp" and the port, and copies both ways. A TCP client is reset if dial fails,
// before its handshake completes. ctx is only for the dial. Call Forward at most once.
func (s *Stack) Forward(dial func(ctx context.Context, network string, port uint16) (net.Conn, error)) {
	f := &forwarder{stack: s, dial: dial}
	f.flows = udpflow.NewRelay[flowKey, *udpflow.RelayFlow](s.ctx, flowLimits, &f.overflow)
	f.tcp = tcp.NewForwarder(s.stack, stacklink.FirstReceiveBuffer, maxHandshakes, func(r *tcp.ForwarderRequest) {
		if !s.start(func() { f.serveTCP(r) }) {
			r.Complete(false)
		}
	})
	s.forwarder.Store(f)
}

// Forwarded returns the number of TCP connections and UDP flows that Forward serves now.
func (s *Stack) Forwarded() int {
	f := s.forwarder.Load()
	if f == nil {
		return 0
	}
	return int(f.conns.Load()) + f.flows.Len()
}

// ForwardsTCP reports whether Forward serves a TCP connection now.
func (s *Stack) ForwardsTCP() bool {
	f := s.forwarder.Load()
	return f != nil && f.conns.Load() > 0
}

// stopForwarding waits for the forwarder's goroutines. The stack's context has ended.
func (s *Stack) stopForwarding() {
	if f := s.forwarder.Load(); f != nil {
		f.flows.Close()
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.work.Wait()
	}()
	// A handshake ends only when its endpoint is aborted. A new handshake may be just beginning, so this has to be repeated.
	for {
		for _, ep := range s.stack.RegisteredEndpoints() {
			ep.Abort()
		}
		select {
		case <-done:
			return
		case <-time.After(drainInterval):
		}
	}
}

func (f *forwarder) dialPort(ctx context.Context, network string, port uint16) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, forwardDialTimeout)
	defer cancel()
	return f.dial(ctx, network, port)
}

func (f *forwarder) serveTCP(r *tcp.ForwarderRequest) {
	defer f.conns.Add(-1)
	if f.conns.Add(1) > maxForwarded {
		f.overLimit.Add(1)
		r.Complete(true)
		return
	}
	target, err := f.dialPort(f.stack.ctx, "tcp", r.ID().LocalPort)
	if err != nil {
		f.failed.Add(1)
		r.Complete(true)
		return
	}
	splice.SetAbortive(target, true) // the client's handshake takes a round trip
	client, err := f.accept(r)
	if err != nil {
		splice.Reset(target)
		return
	}
	// Closing the client does not end a copy that waits for the target.
	defer context.AfterFunc(f.stack.ctx, func() { splice.Cut(target) })()
	splice.Conns(client, target)
}

// accept completes the client's handshake.
func (f *forwarder) accept(r *tcp.ForwarderRequest) (*TCPConn, error) {
	queue, from := &waiter.Queue{}, remoteOf(r.ID())
	ep, terr := r.CreateEndpoint(queue)
	r.Complete(terr != nil)
	if terr != nil {
		return nil, syscallError("accept", terr)
	}
	k, err := f.stack.adopt("tcp", ep, queue)
	if err != nil {
		return nil, err
	}
	return newTCPConn(k, from), nil
}

func remoteOf(id stack.TransportEndpointID) netip.AddrPort {
	return netip.AddrPortFrom(stacklink.FromAddr(id.RemoteAddress), id.RemotePort)
}

// reopen ends a closed connection in TIME-WAIT if ip is a SYN from the same port (RFC 9293 §3.6.1
// allows it). gVisor passes such a SYN only to a listener, so the client of a forwarded port would
// wait a second before it repeats the SYN.
func (s *Stack) reopen(ip encap.IP) {
	if ip.Protocol != encap.ProtocolTCP || ip.IsFragment() {
		return
	}
	syn, err := encap.ParseTCP(ip.Payload())
	if err != nil || syn.Flags()&(encap.TCPFlagSYN|encap.TCPFlagACK) != encap.TCPFlagSYN {
		return
	}
	id := stack.TransportEndpointID{
		LocalAddress: stacklink.ToAddr(ip.Dst()), LocalPort: syn.DstPort(),
		RemoteAddress: stacklink.ToAddr(ip.Src()), RemotePort: syn.SrcPort(),
	}
	ep, ok := s.stack.FindTransportEndpoint(stacklink.ProtocolOf(ip.Dst()), tcp.ProtocolNumber, id, stacklink.NIC).(*tcp.Endpoint)
	if !ok || ep.EndpointState() != tcp.StateTimeWait {
		return
	}
	s.mu.Lock()
	_, open := s.sockets[ep]
	s.mu.Unlock()
	if !open { // else Abort would discard unread data
		ep.Abort()
	}
}
