package link

import (
	"context"
	"fmt"
	"net/netip"
	"sync"

	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/link/channel"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv6"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"

	"github.com/ovnd/ovnd/netstack/stacklink"
)

// MTU is the maximum size of a packet in bytes: the minimum that IPv6 allows, so that
// packets fit through a relay and any tunnel on the way.
const MTU = 1280

const (
	// sendQueue limits the packets that wait for send. More are lost, like on a wire.
	sendQueue = 512
	// maxStreams limits the simultaneous connections from other nodes. Each has up to
	// tcpBufferMax bytes that were received and not read, and as many to send.
	maxStreams       = 512
	tcpBufferDefault = 64 << 10
	tcpBufferMax     = 256 << 10
)

// A Stack is one node's end of the link, with an open UDP port and a TCP port of the
// same number. All methods are safe for concurrent use.
type Stack struct {
	local    netip.AddrPort // as in gossip
	inner    netip.Addr     // address in the packets
	stack    *stack.Stack
	device   *channel.Endpoint
	listener *gonet.TCPListener
	udp      *gonet.UDPConn
	streams  chan struct{} // has an element for each open connection from another node
	cancel   context.CancelFunc
	sending  sync.WaitGroup
}

// New returns the stack of the node with the address local in gossip. It calls send
// with each packet and the address in gossip of its destination; send must not block
// nor keep the packet. The caller has to call Close.
func New(local netip.AddrPort, send func(to netip.Addr, packet []byte)) (*Stack, error) {
	ctx, cancel := context.WithCancel(context.Background())
	s := &Stack{
		local: local,
		inner: toInner(local.Addr()),
		stack: stack.New(stack.Options{
			NetworkProtocols:   []stack.NetworkProtocolFactory{ipv6.NewProtocol},
			TransportProtocols: []stack.TransportProtocolFactory{tcp.NewProtocolCUBIC, udp.NewProtocol},
		}),
		device:  channel.New(sendQueue, MTU, ""),
		streams: make(chan struct{}, maxStreams),
		cancel:  cancel,
	}
	s.sending.Go(func() { s.send(ctx, send) })
	if err := s.open(); err != nil {
		s.Close()
		return nil, fmt.Errorf("link for gossip at %s: %w", local, err)
	}
	return s, nil
}

// open configures the stack and opens the ports.
func (s *Stack) open() error {
	buffers := stacklink.TCPBuffers{Default: tcpBufferDefault, Max: tcpBufferMax}
	if err := stacklink.ConfigureWith(s.stack, s.device, buffers); err != nil {
		return err
	}
	if err := stacklink.AddAddr(s.stack, s.inner, true); err != nil {
		return err
	}
	addr := toFull(s.local)
	var err error
	if s.listener, err = gonet.ListenTCP(s.stack, addr, ipv6.ProtocolNumber); err != nil {
		return err
	}
	s.udp, err = gonet.DialUDP(s.stack, &addr, nil, ipv6.ProtocolNumber)
	return err
}

// send passes the stack's packets to the function send until ctx ends.
func (s *Stack) send(ctx context.Context, send func(to netip.Addr, packet []byte)) {
	for {
		p := s.device.ReadContext(ctx)
		if p == nil {
			return
		}
		view := p.ToView()
		p.DecRef()
		packet := view.AsSlice()
		if len(packet) >= header.IPv6MinimumSize {
			to := header.IPv6(packet).DestinationAddress()
			send(fromInner(netip.AddrFrom16(to.As16())), packet)
		}
		view.Release()
	}
}

// Receive takes a packet that the node with the address from in gossip has sent. It
// drops packets that claim to be from another node or are for another one, and does not
// keep the packet.
func (s *Stack) Receive(from netip.Addr, packet []byte) {
	ip := header.IPv6(packet)
	if len(packet) > MTU || !ip.IsValid(len(packet)) ||
		netip.AddrFrom16(ip.SourceAddress().As16()) != toInner(from) ||
		netip.AddrFrom16(ip.DestinationAddress().As16()) != s.inner {
		return
	}
	p := stack.NewPacketBuffer(stack.PacketBufferOptions{Payload: buffer.MakeWithData(packet)})
	defer p.DecRef()
	s.device.InjectInbound(ipv6.ProtocolNumber, p)
}

// Close ends the stack and its connections.
func (s *Stack) Close() {
	if s.listener != nil {
		s.listener.Shutdown()
		_ = s.listener.Close()
	}
	if s.udp != nil {
		_ = s.udp.Close()
	}
	s.stack.Destroy()
	s.cancel()
	s.sending.Wait()
	s.device.Close()
}
