package e2e

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// dialProxy connects to the first node's proxy from its machine.
func (p *proxied) dialProxy() (c *net.TCPConn, err error) {
	_ = p.nodes[0].host.Do(func() error {
		var conn net.Conn
		if conn, err = net.DialTimeout("tcp", proxyAt, dialPatience); err == nil {
			c = conn.(*net.TCPConn)
			err = c.SetDeadline(time.Now().Add(patience))
		}
		return nil
	})
	return c, err
}

// socks sends a request for a name and returns the address in the reply.
func socks(c net.Conn, command byte, name string, port uint16) (netip.AddrPort, error) {
	b := append([]byte{5, 1, 0, 5, command, 0, 3, byte(len(name))}, name...)
	if _, err := c.Write(binary.BigEndian.AppendUint16(b, port)); err != nil {
		return netip.AddrPort{}, err
	}
	answer := make([]byte, 2+10)
	if _, err := io.ReadFull(c, answer); err != nil {
		return netip.AddrPort{}, err
	}
	if answer[1] != 0 || answer[3] != 0 {
		return netip.AddrPort{}, fmt.Errorf("refused: % x", answer)
	}
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte(answer[6:10])), binary.BigEndian.Uint16(answer[10:])), nil
}

// datagrams: UDP ASSOCIATE reaches VIPs and tasks by name.
func (p *proxied) datagrams(t *testing.T) {
	c, err := p.dialProxy()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	relay, err := socks(c, 3, "0.0.0.0", 0)
	if err != nil {
		t.Fatal(err)
	}
	var u net.Conn
	if err := p.nodes[0].host.Do(func() (err error) { u, err = net.Dial("udp", relay.String()); return err }); err != nil {
		t.Fatal(err)
	}
	defer u.Close()
	for _, name := range []string{"web", "rr", "tasks.web"} {
		request := append([]byte{0, 0, 0, 3, byte(len(name))}, name...)
		request = append(request, 0, 7)
		request = append(request, "hello "+name...)
		eventually.NoError(p.nodes[0].t, "a datagram to "+name+" comes back", func() error {
			if _, err := u.Write(request); err != nil {
				return err
			}
			_ = u.SetReadDeadline(time.Now().Add(time.Second))
			b := make([]byte, 1500)
			k, err := u.Read(b)
			if err != nil {
				return err
			}
			if got := string(b[:k]); !strings.HasSuffix(got, "hello "+name) {
				return fmt.Errorf("%q came back", got)
			}
			return nil
		})
	}
}

// thousand opens a thousand connections, and then uses each of them.
func (p *proxied) thousand(t *testing.T) {
	const count = 1000
	conns := make([]*net.TCPConn, count)
	for i := range conns {
		c, err := p.dialProxy()
		if err != nil {
			t.Fatalf("connection %d: %v", i, err)
		}
		defer c.Close()
		if _, err := socks(c, 1, "web", 7); err != nil {
			t.Fatalf("connection %d: %v", i, err)
		}
		conns[i] = c
	}
	var all sync.WaitGroup
	errs := make(chan error, count)
	for i, c := range conns {
		all.Go(func() {
			text := fmt.Sprintf("this is %d", i)
			_ = c.SetDeadline(time.Now().Add(patience)) // a new deadline, since opening them may have taken long
			_, err := io.WriteString(c, text)
			err = errors.Join(err, c.CloseWrite())
			got, rerr := io.ReadAll(c)
			if err = errors.Join(err, rerr); err == nil && !strings.HasSuffix(string(got), "\n"+text) {
				err = fmt.Errorf("%q came back", got)
			}
			if err != nil {
				errs <- fmt.Errorf("connection %d: %w", i, err)
			}
		})
	}
	all.Wait()
	close(errs)
	for err := range errs {
		t.Fatal(err)
	}
	if !strings.Contains(p.nodes[0].must("status", "--format", "{{json .Proxies}}"), `"Kind":"proxy"`) {
		t.Error("status has no proxy")
	}
}
