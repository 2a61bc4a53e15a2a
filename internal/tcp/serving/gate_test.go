package serving

import (
	"net"
	"net/netip"
	"slices"
	"testing"
)

type fakeConn struct {
	net.Conn
	from  netip.Addr
	close func()
}

func (c *fakeConn) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(c.from, 1))
}

func (c *fakeConn) Close() error {
	c.close()
	return nil
}

func TestGate(t *testing.T) {
	for name, c := range map[string]struct {
		from    []string
		evicted []int
	}{
		"within the limits":  {[]string{"192.0.2.1", "192.0.2.1", "2001:db8::1", "2001:db8:0:1::1"}, nil},
		"one address":        {[]string{"192.0.2.2", "192.0.2.1", "::ffff:192.0.2.1", "192.0.2.1", "192.0.2.1"}, []int{1, 2}},
		"one /64":            {[]string{"2001:db8:0:1::1", "2001:db8::1", "2001:db8::2", "2001:db8::3"}, []int{1}},
		"full: the oldest":   {[]string{"192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4", "192.0.2.5"}, []int{0}},
		"full: of the flood": {[]string{"192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.3", "192.0.2.4"}, []int{2}},
	} {
		var g Gate
		var closed []int
		conns := make([]net.Conn, len(c.from))
		for i, from := range c.from {
			conns[i] = &fakeConn{from: netip.MustParseAddr(from), close: func() { closed = append(closed, i) }}
			g.Enter(conns[i], 4, 2)
		}
		if !slices.Equal(closed, c.evicted) {
			t.Errorf("%s: closed %v, want %v", name, closed, c.evicted)
		}
		for i, conn := range conns {
			if evicted := g.Leave(conn); evicted != slices.Contains(c.evicted, i) {
				t.Errorf("%s: Leave of connection %d reports %t", name, i, evicted)
			}
		}
		if len(g.pending) != 0 || len(g.sources) != 0 {
			t.Errorf("%s: %d connections of %d sources remain", name, len(g.pending), len(g.sources))
		}
	}
}
