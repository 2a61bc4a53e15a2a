// Package stacklink has the parts that all gVisor stacks on a network share: the link with segmentation offload, the TCP
// options, congestion control (sender.go), buffers within the budget for memory (budget.go), and conversions between gVisor's
// types and Go's. It is portable, and changes nothing global.
package stacklink

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"syscall"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
)

const (
	// NIC is the only interface of a stack.
	NIC = tcpip.NICID(1)

	// TCPBufferDefault is the size in bytes that the buffers of a [Budgeted] endpoint ask for once they carry data.
	// They are allocated when data arrives, and grow with the throughput.
	TCPBufferDefault = 1 << 20
	// TCPBufferMax is their largest size.
	TCPBufferMax = 4 << 20
	tcpBufferMin = 4 << 10
	udpBuffer    = 256 << 10

	// TimeWait is how long a port stays in TIME-WAIT. The four minutes of RFC 9293
	// would use up all ports at thousands of connections per second. A peer that still
	// has the old connection answers the new one's SYN with an ACK, and is reset.
	TimeWait = 2 * time.Second
	// synRetries is how often a SYN is repeated: after 1, 2, 4 and 8 s.
	synRetries = 4
	// maxRTO limits the exponential backoff of retransmissions, so that connections resume
	// soon after an outage. With maxRetries they give up after 15 minutes, as Linux does.
	maxRTO     = 3 * time.Second
	maxRetries = 300
	// KeepAliveProbes is the number of unanswered probes after which a connection ends.
	KeepAliveProbes = 5
)

// TCPBuffers are the first and the largest size in bytes of a TCP endpoint's buffers.
type TCPBuffers struct {
	Default, Max int
	Budgeted     bool // the buffers start small, and each endpoint has to be [Budgeted]
	MaxReceive   int  // replaces Max for receiving, if it is larger
}

// Configure sets the options of s, and makes link its only interface and default route.
func Configure(s *stack.Stack, link stack.LinkEndpoint) error {
	return ConfigureWith(s, link, TCPBuffers{Default: TCPBufferDefault, Max: TCPBufferMax, Budgeted: true})
}

// ConfigureWith is [Configure] with other sizes of TCP's buffers.
func ConfigureWith(s *stack.Stack, link stack.LinkEndpoint, buffers TCPBuffers) error {
	sack, moderate := tcpip.TCPSACKEnabled(true), tcpip.TCPModerateReceiveBufferOption(true)
	recovery := tcpip.TCPRecovery(0) // gVisor's RACK is slow on long lines; see [sender]
	wait, retries := tcpip.TCPTimeWaitTimeoutOption(TimeWait), tcpip.TCPSynRetriesOption(synRetries)
	rto, resends := tcpip.TCPMaxRTOOption(maxRTO), tcpip.TCPMaxRetriesOption(maxRetries)
	send, receive := buffers.Default, buffers.Default
	if buffers.Budgeted {
		send, receive = FirstSendBuffer, FirstReceiveBuffer
	}
	for _, o := range []tcpip.SettableTransportProtocolOption{
		&sack, &moderate, &recovery, &wait, &retries, &rto, &resends,
		&tcpip.TCPReceiveBufferSizeRangeOption{Min: tcpBufferMin, Default: receive, Max: max(buffers.Max, buffers.MaxReceive)},
		&tcpip.TCPSendBufferSizeRangeOption{Min: tcpBufferMin, Default: send, Max: buffers.Max},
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
	if l, ok := link.(*Link); ok {
		l.stack = s
		l.senders.buffers = buffers
	}
	if err := s.CreateNIC(NIC, link); err != nil {
		return fmt.Errorf("interface: %s", err)
	}
	s.SetRouteTable([]tcpip.Route{
		{Destination: header.IPv4EmptySubnet, NIC: NIC},
		{Destination: header.IPv6EmptySubnet, NIC: NIC},
	})
	return nil
}

// AddAddr adds an address to the stack. Only primary addresses are used as the source
// of new connections.
func AddAddr(s *stack.Stack, addr netip.Addr, primary bool) error {
	behaviour := stack.NeverPrimaryEndpoint
	if primary {
		behaviour = stack.CanBePrimaryEndpoint
	}
	err := s.AddProtocolAddress(NIC, tcpip.ProtocolAddress{
		Protocol:          ProtocolOf(addr),
		AddressWithPrefix: ToAddr(addr).WithPrefix(),
	}, stack.AddressProperties{PEB: behaviour})
	if err != nil {
		return fmt.Errorf("address %s: %s", addr, err)
	}
	return nil
}

// ProtocolOf returns the network protocol of addr.
func ProtocolOf(addr netip.Addr) tcpip.NetworkProtocolNumber {
	if addr.Is4() {
		return ipv4.ProtocolNumber
	}
	return header.IPv6ProtocolNumber
}

// ToAddr converts addr to gVisor's type.
func ToAddr(addr netip.Addr) tcpip.Address { return tcpip.AddrFromSlice(addr.AsSlice()) }

// FromAddr converts addr to Go's type.
func FromAddr(addr tcpip.Address) netip.Addr {
	a, _ := netip.AddrFromSlice(addr.AsSlice())
	return a
}

// ToFull converts addr to gVisor's type.
func ToFull(addr netip.AddrPort) tcpip.FullAddress {
	return tcpip.FullAddress{NIC: NIC, Addr: ToAddr(addr.Addr()), Port: addr.Port()}
}

// NetAddr returns a as a *net.UDPAddr if network is "udp", and else as a *net.TCPAddr.
func NetAddr(network string, a netip.AddrPort) net.Addr {
	if network == "udp" {
		return net.UDPAddrFromAddrPort(a)
	}
	return net.TCPAddrFromAddrPort(a)
}

// ToError converts an error of gVisor to one of Go, a [syscall.Errno] if there is one.
func ToError(err tcpip.Error) error {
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
	case *tcpip.ErrPortInUse:
		return syscall.EADDRINUSE
	case *tcpip.ErrNoPortAvailable:
		return syscall.EADDRNOTAVAIL
	case *tcpip.ErrMessageTooLong:
		return syscall.EMSGSIZE
	}
	return errors.New(err.String())
}

// SetKeepAlive probes the peer after it was silent for idle, to detect that it has
// disappeared.
func SetKeepAlive(ep tcpip.Endpoint, idle time.Duration) {
	first, interval := tcpip.KeepaliveIdleOption(idle), tcpip.KeepaliveIntervalOption(idle/4)
	// These calls fail only for values out of range.
	_ = ep.SetSockOpt(&first)
	_ = ep.SetSockOpt(&interval)
	_ = ep.SetSockOptInt(tcpip.KeepaliveCountOption, KeepAliveProbes)
	ep.SocketOptions().SetKeepAlive(true)
}
