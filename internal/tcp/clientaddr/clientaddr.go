// Package clientaddr chooses the address under which a client appears to a server. Applications often trust 127.0.0.1
// and their own subnets, so a stranger must not come from there.
//
//	view.go         the clients of published ports: [View.Show]
//	standin.go      the addresses that replace theirs
//	proxyheader.go  the PROXY protocol
//	clientopt.go    the IPv4 option that carries a client's address
//	clientaddr.go   the source of connections that lead a network's clients to an application on localhost
package clientaddr

import (
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"
)

// tryTimeout limits the test of an address. A firewall that drops the packets is silent.
const tryTimeout = 250 * time.Millisecond

var (
	localhost4 = netip.MustParseAddr("127.0.0.1")
	// otherLoopback is the source if the machine has no usable address. Istio's sidecars use the same.
	otherLoopback = netip.MustParseAddr("127.0.0.6")
)

// GatewayAddr is the source of the connections that the gateway opens for tasks to ports on loopback.
var GatewayAddr = netip.MustParseAddr("127.0.0.7")

// Gateway is the Source with GatewayAddr.
var Gateway = &Source{v4: GatewayAddr}

// A Source has the addresses from which clients appear. The nil Source leaves the choice to the system.
type Source struct {
	v4, v6 netip.Addr // invalid if the machine has none
}

// Find returns the Source of this process. The first call tries the machine's addresses.
var Find = sync.OnceValue(func() *Source {
	if !canBind {
		return nil
	}
	own := machineAddrs()
	return &Source{v4: firstUsable(append(own, otherLoopback), localhost4), v6: firstUsable(own, netip.IPv6Loopback())}
})

// For returns the source address for connections to a loopback address. ok is false if the source is that loopback address itself.
func (s *Source) For(to netip.Addr) (from netip.Addr, ok bool) {
	if s == nil {
		return to, false
	}
	from = s.v6
	if to.Is4() {
		from = s.v4
	}
	if !from.IsValid() {
		return to, false
	}
	return from, true
}

// Bind gives a new socket its source address for a loopback address. It does not block.
func (s *Source) Bind(fd int, to netip.Addr) error {
	from, ok := s.For(to)
	if !ok {
		return nil
	}
	err := bind(fd, from)
	if err != nil && to.Is4() { // the machine has lost that address
		return bind(fd, otherLoopback)
	}
	return err
}

// Dialer makes d bind its sockets, and returns it.
func (s *Source) Dialer(d *net.Dialer, to netip.Addr) *net.Dialer {
	first := d.Control
	d.Control = func(network, address string, raw syscall.RawConn) (err error) {
		if first != nil {
			err = first(network, address, raw)
		}
		if err == nil {
			_ = raw.Control(func(fd uintptr) { err = s.Bind(int(fd), to) }) // the dial reports a closed socket
		}
		return err
	}
	return d
}

func machineAddrs() (addrs []netip.Addr) {
	all, _ := net.InterfaceAddrs() // after an error, otherLoopback is still a candidate
	for _, a := range all {
		if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().IsGlobalUnicast() {
			addrs = append(addrs, p.Addr())
		}
	}
	return addrs
}

// firstUsable returns the first address from which a connection to a loopback address works. Some firewalls, such as
// kube-proxy's, drop packets to loopback that come from other addresses.
func firstUsable(addrs []netip.Addr, loopback netip.Addr) netip.Addr {
	l, err := net.ListenTCP("tcp", net.TCPAddrFromAddrPort(netip.AddrPortFrom(loopback, 0)))
	if err != nil {
		return netip.Addr{}
	}
	defer l.Close()
	for _, a := range addrs {
		d := net.Dialer{Timeout: tryTimeout, LocalAddr: &net.TCPAddr{IP: a.AsSlice()}}
		if c, err := d.Dial("tcp", l.Addr().String()); err == nil {
			_ = c.Close() // nothing was written
			return a
		}
	}
	return netip.Addr{}
}
