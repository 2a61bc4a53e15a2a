package dataplane

import (
	"bufio"
	"errors"
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A server that listens on the sandbox's other address is reached at the port's
// address.
func TestAlias(t *testing.T) {
	w := twoNodes(t, 1500, false)
	w.network("net", 4097, 1450, "10.10.0.0/16")
	client, server := w.nodes[0].sandbox("client", "net", "10.10.0.3/16"), w.nodes[1].sandbox("server", "net", "10.10.0.4/16")
	alias := server.addAlias(t)
	var l net.Listener
	if err := server.host.Do(func() (err error) {
		l, err = net.Listen("tcp", netip.AddrPortFrom(alias, 8080).String())
		return err
	}); err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		if c, err := l.Accept(); err == nil {
			_, _ = c.Write([]byte("hello\n"))
			_ = c.Close()
		}
	}()
	if err := client.host.Do(func() error {
		c, err := net.DialTimeout("tcp", netip.AddrPortFrom(server.addr, 8080).String(), testTimeout)
		if err != nil {
			return err
		}
		defer c.Close()
		_ = c.SetDeadline(time.Now().Add(testTimeout))
		_, err = bufio.NewReader(c).ReadString('\n')
		return err
	}); err != nil {
		t.Error(err)
	}
}

// A server at the alias learns that its packets are too large.
func TestAliasLearnsMTU(t *testing.T) {
	w := twoNodes(t, 9000, false)
	w.network("net", 4097, 1450, "10.10.0.0/16")
	w.nodes[1].sandbox("client", "net", "10.10.0.4/16")
	server := w.nodes[0].sandbox("server", "net", "10.10.0.2/16")
	conn := sendsTooBig(t, server, net.UDPAddrFromAddrPort(netip.AddrPortFrom(server.addAlias(t), 53)))
	defer conn.Close()
	eventually.True(t, "an ICMP error", func() bool {
		_, err := conn.Write(make([]byte, 7000))
		return errors.Is(err, unix.EMSGSIZE)
	})
}

// addAlias gives a sandbox on the network "net" a second address, and returns it.
func (s *sandbox) addAlias(t *testing.T) netip.Addr {
	t.Helper()
	s.alias = netip.MustParseAddr("10.20.0.4")
	s.host.Addr("lo", s.alias.String()+"/32")
	if err := s.port.Close(); err != nil {
		t.Fatal(err)
	}
	s.open("net")
	return s.alias
}
