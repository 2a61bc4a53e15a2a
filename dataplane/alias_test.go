package dataplane

import (
	"bufio"
	"net"
	"net/netip"
	"testing"
	"time"
)

// A server that listens on the sandbox's other address is reached at the port's
// address.
func TestAlias(t *testing.T) {
	w := twoNodes(t, 1500, false)
	w.network("net", 4097, 1450, "10.10.0.0/16")
	client, server := w.nodes[0].sandbox("client", "net", "10.10.0.3/16"), w.nodes[1].sandbox("server", "net", "10.10.0.4/16")
	alias := netip.MustParseAddr("10.20.0.4")
	server.host.Addr("lo", alias.String()+"/32")
	if err := server.port.Close(); err != nil {
		t.Fatal(err)
	}
	server.alias = alias
	server.open("net")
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
