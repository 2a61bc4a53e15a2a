package lab_test

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
)

// A machine at home is seen at its router's address, with its own source port or with a random
// one. Strangers reach only what is forwarded.
func TestNAT(t *testing.T) {
	l := lab.New(t)
	home, router, server := l.Host("home"), l.Host("router"), l.Host("server")
	l.Veth(1500, lab.End{Host: home, Name: "eth0", Addrs: []string{"192.168.1.2/24"}}, lab.End{Host: router, Name: "lan", Addrs: []string{"192.168.1.1/24"}})
	l.Veth(1500, lab.End{Host: router, Name: "wan", Addrs: []string{"198.51.100.1/24"}}, lab.End{Host: server, Name: "eth0", Addrs: []string{"198.51.100.2/24"}})
	home.Route("0.0.0.0/0", "eth0", netip.MustParseAddr("192.168.1.1"))

	inside, outside := listen(t, home, "192.168.1.2:4789"), listen(t, server, "198.51.100.2:4789")
	stranger := listen(t, server, "198.51.100.2:1234")
	// send sends a datagram and returns the address from which it arrives, or none.
	const none = "invalid AddrPort"
	send := func(from *net.UDPConn, to string, at *net.UDPConn, patience time.Duration) (seen netip.AddrPort) {
		t.Helper()
		if _, err := from.WriteToUDPAddrPort([]byte("x"), netip.MustParseAddrPort(to)); err != nil {
			t.Fatal(err)
		}
		_ = at.SetReadDeadline(time.Now().Add(patience)) // it is open
		_, seen, _ = at.ReadFromUDPAddrPort(make([]byte, 10))
		return seen
	}
	expect := func(what string, from *net.UDPConn, to string, at *net.UDPConn, want string) {
		t.Helper()
		patience := 10 * time.Second
		if want == none {
			patience = 100 * time.Millisecond
		}
		if got := send(from, to, at, patience); got.String() != want {
			t.Errorf("%s arrives from %v, want %v", what, got, want)
		}
	}

	router.NAT(lab.NAT{WAN: "wan"})
	expect("a datagram with a kept port", inside, "198.51.100.2:4789", outside, "198.51.100.1:4789")
	expect("the answer", outside, "198.51.100.1:4789", inside, "198.51.100.2:4789")
	expect("a stranger's datagram", stranger, "198.51.100.1:4789", inside, none)
	router.ForgetFlows()
	expect("an answer to a forgotten flow", outside, "198.51.100.1:4789", inside, none)

	router.NAT(lab.NAT{WAN: "wan", Forward: []uint16{4789}, Server: netip.MustParseAddr("192.168.1.2")})
	expect("a stranger's datagram to a forwarded port", stranger, "198.51.100.1:4789", inside, "198.51.100.2:1234")

	router.NAT(lab.NAT{WAN: "wan", RandomPorts: true})
	router.ForgetFlows()
	if seen := send(inside, "198.51.100.2:4789", outside, 10*time.Second); seen.Addr() != netip.MustParseAddr("198.51.100.1") || seen.Port() == 4789 {
		t.Errorf("a datagram with a random port arrives from %v", seen)
	}
	router.NAT(lab.NAT{WAN: "wan", TCPOnly: true})
	expect("a datagram that is not forwarded", inside, "198.51.100.2:4789", outside, none)
	listener := listenTCP(t, server, "198.51.100.2:443")
	defer listener.Close()
	err := home.Do(func() error {
		c, err := net.DialTimeout("tcp", "198.51.100.2:443", 10*time.Second)
		if err == nil {
			c.Close()
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
}

func listen(t *testing.T, h *lab.Host, at string) (conn *net.UDPConn) {
	t.Helper()
	err := h.Do(func() (err error) {
		conn, err = net.ListenUDP("udp4", net.UDPAddrFromAddrPort(netip.MustParseAddrPort(at)))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

func listenTCP(t *testing.T, h *lab.Host, at string) (listener net.Listener) {
	t.Helper()
	err := h.Do(func() (err error) {
		listener, err = net.Listen("tcp4", at)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return listener
}
