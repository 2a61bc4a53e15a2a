// Package userstack is a TCP/IP stack in user space for one IPv4 address of a network. Its
// connections and listeners behave as those of package net, errors included.
//
// It is gVisor's stack with segmentation offload both ways. Unlike package netstack it builds
// for every system, and changes nothing global. It needs only gVisor's exported names: package
// stacklink uses a few unexported fields, but also works with a version of gVisor that lacks those fields.
package userstack

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/icmp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/netstack/stacklink"
)

const (
	// keepAlive is the silence after which a peer is probed.
	keepAlive = 2 * time.Minute
	// drainInterval is how often Drain looks at the connections.
	drainInterval = 2 * time.Millisecond
)

// tcpBuffers suit downloads on long lines. gVisor offers half of the receive buffer as its window, and
// after a loss the sender needs room for a second round trip behind the gap.
var tcpBuffers = stacklink.TCPBuffers{
	Default: stacklink.TCPBufferDefault, Max: stacklink.TCPBufferMax, MaxReceive: 2 * stacklink.TCPBufferMax, Budgeted: true,
}

// Config describes a [Stack]. All fields are required.
type Config struct {
	Addr netip.Prefix // IPv4, with the subnet's length
	MTU  int          // in bytes
	// Send sends frames, each consisting of virtio metadata and one IP super-packet, and must
	// not keep them. It is called from many goroutines, with locks of gVisor held, and must
	// not call [Stack.Deliver].
	Send func(frames [][]byte)
}

// A Stack has one address and a default route. All methods are safe for concurrent use.
type Stack struct {
	addr      netip.Addr
	link      *stacklink.Link
	stack     *stack.Stack
	udp       *stacklink.UDP
	forwarder atomic.Pointer[forwarder]
	foreign   atomic.Uint64 // dropped packets that were not for addr
	unserved  atomic.Uint64 // datagrams for a port without a socket
	closing   sync.Once
	work      sync.WaitGroup // the forwarder's goroutines

	ctx    context.Context // ends with the stack; its cause is the error of later calls
	cancel context.CancelCauseFunc

	mu      sync.Mutex
	sockets map[tcpip.Endpoint]*socket // open ones; at most one for each port and peer
}

// New returns a running stack. The caller must close it.
func New(cfg Config) (*Stack, error) {
	if !cfg.Addr.Addr().Is4() {
		return nil, fmt.Errorf("network stack for %s: the address must be IPv4", cfg.Addr)
	}
	s := &Stack{
		addr:    cfg.Addr.Addr(),
		link:    stacklink.NewLink(cfg.MTU, cfg.Send),
		sockets: make(map[tcpip.Endpoint]*socket),
	}
	s.stack = stack.New(stack.Options{
		NetworkProtocols:   []stack.NetworkProtocolFactory{ipv4.NewProtocol},
		TransportProtocols: []stack.TransportProtocolFactory{tcp.NewProtocolCUBIC, udp.NewProtocol, icmp.NewProtocol4},
		HandleLocal:        true,
	})
	s.udp = stacklink.NewUDP(s.stack, s.link, s.openFlowOf)
	s.ctx, s.cancel = context.WithCancelCause(context.Background())
	if err := s.configure(); err != nil {
		s.Close()
		return nil, fmt.Errorf("network stack for %s: %w", cfg.Addr, err)
	}
	return s, nil
}

func (s *Stack) configure() error {
	// gVisor reads its handlers without a lock, so they are set before the first packet.
	s.stack.SetTransportProtocolHandler(tcp.ProtocolNumber, func(id stack.TransportEndpointID, p *stack.PacketBuffer) bool {
		f := s.forwarder.Load()
		return f != nil && f.tcp.HandlePacket(id, p)
	})
	s.stack.SetTransportProtocolHandler(udp.ProtocolNumber, func(id stack.TransportEndpointID, p *stack.PacketBuffer) bool {
		d, done := s.udp.Handle(id, p)
		switch f := s.forwarder.Load(); {
		case done:
		case f != nil:
			f.handleUDP(d)
		default:
			s.unserved.Add(1)
			return false
		}
		return true
	})
	if err := stacklink.ConfigureWith(s.stack, s.link, tcpBuffers); err != nil {
		return err
	}
	s.link.ControlCongestion()
	return stacklink.AddAddr(s.stack, s.addr, true)
}

// Addr returns the stack's address.
func (s *Stack) Addr() netip.Addr { return s.addr }

// Deliver copies one super-packet, after its virtio metadata, to the stack. packets is the number
// of wire packets that it stands for. Deliver does not block, and may call Send.
func (s *Stack) Deliver(frame []byte, packets int) {
	ip, err := encap.ParseIP(frame[min(pkt.MetaLen, len(frame)):])
	if err == nil { // the link counts malformed packets
		// gVisor would log packets with loopback addresses to standard error.
		if ip.Dst() != s.addr || ip.Src().IsLoopback() {
			s.foreign.Add(uint64(packets))
			return
		}
		if s.forwarder.Load() != nil {
			s.reopen(ip)
		}
		s.reportRefusal(ip.Packet)
	}
	if taken, _ := s.udp.Enqueue(frame, packets); taken {
		s.udp.Flush()
		return
	}
	s.link.Deliver(frame, packets)
}

// Drops counts dropped packets by reason. Reasons without drops are left out.
func (s *Stack) Drops() map[string]uint64 {
	link, stats := s.link.Stats(), s.stack.Stats()
	drops := map[string]uint64{
		"malformed":           link.Malformed + stats.IP.MalformedPacketsReceived.Value() + stats.UDP.MalformedPacketsReceived.Value(),
		"bad_checksum":        link.BadChecksum,
		"wrong_address":       s.foreign.Load(),
		"port_closed":         s.unserved.Load(),
		"receive_buffer_full": stats.UDP.ReceiveBufferErrors.Value(),
		"reassembly_timeout":  s.link.Incomplete(),
		"backlog_full":        stats.TCP.ListenOverflowSynDrop.Value() + stats.TCP.ForwardMaxInFlightDrop.Value(),
	}
	if f := s.forwarder.Load(); f != nil {
		drops["too_many_connections"] = f.overLimit.Load()
		drops["forward_failed"] = f.failed.Load()
		_, overflows := f.overflow.Counts()
		drops["receive_buffer_full"] += overflows
	}
	maps.DeleteFunc(drops, func(_ string, n uint64) bool { return n == 0 })
	return drops
}

// Connections returns the stack's TCP connections, and reports all of them as inbound.
func (s *Stack) Connections() []firewall.Flow {
	return stacklink.Connections(s.stack, func(uint16) bool { return true })
}

// Ping sends an echo request of size bytes, IP header included, and returns the time until the
// answer. It returns syscall.ETIMEDOUT at the deadline of ctx.
func (s *Stack) Ping(ctx context.Context, to netip.Addr, size int) (time.Duration, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)()
	rtt, err := stacklink.Ping(ctx, s.stack, s.addr, to, size)
	if err != nil && s.ctx.Err() != nil {
		return 0, context.Cause(s.ctx)
	}
	return rtt, err
}

// Idle reports whether all connections and listeners are closed, and have nothing left to send.
func (s *Stack) Idle() bool {
	s.mu.Lock()
	open := len(s.sockets)
	s.mu.Unlock()
	return open == 0 && s.Forwarded() == 0 && !slices.ContainsFunc(s.stack.RegisteredEndpoints(), awaitsFINAck)
}

// Drain waits until the peers have acknowledged all data of the connections that are closed for writing, or until ctx
// ends. A kernel sends that data after its program has ended. Close discards it.
func (s *Stack) Drain(ctx context.Context) {
	for slices.ContainsFunc(s.stack.RegisteredEndpoints(), awaitsFINAck) {
		if !backoff.Sleep(ctx, drainInterval) {
			return
		}
	}
}

// awaitsFINAck reports whether e is a TCP connection whose FIN is not acknowledged yet.
func awaitsFINAck(e stack.TransportEndpoint) bool {
	ep, ok := e.(*tcp.Endpoint)
	return ok && stacklink.AwaitsFINAck(ep.EndpointState())
}

// Close resets all connections, closes all listeners, and waits for the stack's goroutines. Calls
// that are blocked, and later ones, return [net.ErrClosed].
func (s *Stack) Close() { s.CloseWithError(net.ErrClosed) }

// CloseWithError is like Close, but the calls return cause. Only the first cause counts.
func (s *Stack) CloseWithError(cause error) {
	s.closing.Do(func() {
		s.mu.Lock()
		s.cancel(cause)
		sockets := slices.Collect(maps.Values(s.sockets))
		s.mu.Unlock()
		for _, k := range sockets {
			k.end(cause, k.ep.Abort)
		}
		s.udp.Close()
		s.stopForwarding()
		s.stack.Destroy()
	})
}

// start runs f in a goroutine that Close waits for. It returns false if the stack is closed.
func (s *Stack) start(f func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return false
	}
	s.work.Go(f)
	return true
}
