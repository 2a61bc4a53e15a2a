package netstack

import (
	"errors"
	"fmt"
	"net/netip"
	"syscall"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv6"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/icmp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"
)

const (
	nic = tcpip.NICID(1) // each stack has one

	// Buffers of a TCP endpoint, in bytes. They are allocated when data arrives, and
	// grow from default to maximum with the throughput.
	tcpBufferMin     = 4 << 10
	tcpBufferDefault = 1 << 20
	tcpBufferMax     = 4 << 20
	udpBuffer        = 256 << 10

	// firstStackPort is the first port for the balancer's own endpoints. Lower ports
	// are for UDP flows.
	firstStackPort = 18000

	// timeWait is how long a port stays in TIME-WAIT. The four minutes of RFC 9293
	// would use up all ports at thousands of connections per second. A peer that still
	// has the old connection answers the new one's SYN with an ACK, and is reset.
	timeWait = 2 * time.Second
	// synRetries is how often a SYN is repeated: after 1, 2, 4 and 8 s.
	synRetries = 4
)

// newStack returns a stack with IPv4, IPv6, TCP, UDP and ICMP, whose only interface and
// default route is link. A nil clock is the system's. The stack's goroutines end with
// [stack.Stack.Destroy].
func newStack(link stack.LinkEndpoint, clock tcpip.Clock) (*stack.Stack, error) {
	s := stack.New(stack.Options{
		Clock:              clock,
		NetworkProtocols:   []stack.NetworkProtocolFactory{ipv4.NewProtocol, ipv6.NewProtocol},
		TransportProtocols: []stack.TransportProtocolFactory{tcp.NewProtocolCUBIC, udp.NewProtocol, icmp.NewProtocol4, icmp.NewProtocol6},
	})
	if err := configure(s, link); err != nil {
		s.Destroy()
		return nil, err
	}
	return s, nil
}

func configure(s *stack.Stack, link stack.LinkEndpoint) error {
	sack, moderate := tcpip.TCPSACKEnabled(true), tcpip.TCPModerateReceiveBufferOption(true)
	recovery := tcpip.TCPRecovery(0) // RACK would treat reordering as loss
	wait, retries := tcpip.TCPTimeWaitTimeoutOption(timeWait), tcpip.TCPSynRetriesOption(synRetries)
	for _, o := range []tcpip.SettableTransportProtocolOption{
		&sack, &moderate, &recovery, &wait, &retries,
		&tcpip.TCPReceiveBufferSizeRangeOption{Min: tcpBufferMin, Default: tcpBufferDefault, Max: tcpBufferMax},
		&tcpip.TCPSendBufferSizeRangeOption{Min: tcpBufferMin, Default: tcpBufferDefault, Max: tcpBufferMax},
	} {
		if err := s.SetTransportProtocolOption(tcp.ProtocolNumber, o); err != nil {
			return fmt.Errorf("TCP option %T: %s", o, err)
		}
	}
	for _, o := range []any{
		tcpip.SendBufferSizeOption{Min: tcpBufferMin, Default: udpBuffer, Max: udpBuffer},
		tcpip.ReceiveBufferSizeOption{Min: tcpBufferMin, Default: udpBuffer, Max: udpBuffer},
	} {
		if err := s.SetOption(o); err != nil {
			return fmt.Errorf("option %T: %s", o, err)
		}
	}
	if err := s.CreateNIC(nic, link); err != nil {
		return fmt.Errorf("interface: %s", err)
	}
	s.SetRouteTable([]tcpip.Route{
		{Destination: header.IPv4EmptySubnet, NIC: nic},
		{Destination: header.IPv6EmptySubnet, NIC: nic},
	})
	return nil
}

// addAddr adds an address to the stack. Only primary addresses are used as the source
// of new connections.
func addAddr(s *stack.Stack, addr netip.Addr, primary bool) error {
	behaviour := stack.NeverPrimaryEndpoint
	if primary {
		behaviour = stack.CanBePrimaryEndpoint
	}
	err := s.AddProtocolAddress(nic, tcpip.ProtocolAddress{
		Protocol:          protocolOf(addr),
		AddressWithPrefix: toAddr(addr).WithPrefix(),
	}, stack.AddressProperties{PEB: behaviour})
	if err != nil {
		return fmt.Errorf("address %s: %s", addr, err)
	}
	return nil
}

// protocolOf returns the network protocol of addr.
func protocolOf(addr netip.Addr) tcpip.NetworkProtocolNumber {
	if addr.Is4() {
		return ipv4.ProtocolNumber
	}
	return ipv6.ProtocolNumber
}

// toAddr and fromAddr convert between Go's and gVisor's addresses.
func toAddr(addr netip.Addr) tcpip.Address { return tcpip.AddrFromSlice(addr.AsSlice()) }

func fromAddr(addr tcpip.Address) netip.Addr {
	a, _ := netip.AddrFromSlice(addr.AsSlice())
	return a
}

// toFull converts addr to gVisor's type.
func toFull(addr netip.AddrPort) tcpip.FullAddress {
	return tcpip.FullAddress{NIC: nic, Addr: toAddr(addr.Addr()), Port: addr.Port()}
}

// toError converts an error of gVisor to one of Go, a [syscall.Errno] if there is one.
func toError(err tcpip.Error) error {
	switch err.(type) {
	case nil:
		return nil
	case *tcpip.ErrConnectionRefused:
		return syscall.ECONNREFUSED
	case *tcpip.ErrConnectionReset, *tcpip.ErrConnectionAborted, *tcpip.ErrAborted:
		return syscall.ECONNRESET
	case *tcpip.ErrTimeout:
		return syscall.ETIMEDOUT
	case *tcpip.ErrHostUnreachable:
		return syscall.EHOSTUNREACH
	case *tcpip.ErrNetworkUnreachable:
		return syscall.ENETUNREACH
	}
	return errors.New(err.String())
}
