package overlay

import (
	"net"
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/internal/nattraversal/relay"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func TestPossible(t *testing.T) {
	for _, c := range []struct {
		name                      string
		addr, local, seen, server string
		chosen, want              bool
	}{
		{"public", "192.0.2.2", "192.0.2.2", "192.0.2.2", "192.0.2.1", false, true},
		{"behind NAT", "10.0.0.2", "10.0.0.2", "192.0.2.2", "192.0.2.1", false, false},
		{"behind NAT, with an address from the user", "10.0.0.2", "10.0.0.2", "192.0.2.2", "192.0.2.1", true, true},
		{"IPv6 in a swarm of IPv4", "2001:db8::2", "2001:db8::2", "2001:db8::2", "192.0.2.1", false, false},
		{"asked by the other family", "192.0.2.2", "2001:db8::2", "2001:db8::2", "192.0.2.1", false, true},
	} {
		n := reachProbe{Addr: netip.MustParseAddr(c.addr), Chosen: c.chosen}
		o := relay.Observation{
			Local:  netip.AddrPortFrom(netip.MustParseAddr(c.local), 40000),
			Seen:   netip.AddrPortFrom(netip.MustParseAddr(c.seen), 40000),
			Server: netip.MustParseAddr(c.server),
		}
		if got := n.Possible(o); got != c.want {
			t.Errorf("%s: Possible is %v, want %v", c.name, got, c.want)
		}
	}
}

// Other nodes gossip at the ports during a dial-back. That proves nothing about the manager.
func TestOnlyTheNonceCounts(t *testing.T) {
	const nonce = "0123456789abcdef"
	anyPort := netip.MustParseAddrPort("127.0.0.1:0")
	l, err := listen(anyPort, anyPort, []byte(nonce))
	if err != nil {
		t.Fatal(err)
	}
	send := func(to net.Addr, texts ...string) {
		for _, text := range texts {
			conn, err := net.Dial(to.Network(), to.String())
			if err != nil {
				t.Fatal(err)
			}
			if _, err := conn.Write([]byte(text)); err != nil {
				t.Fatal(err)
			}
			conn.Close()
		}
	}
	send(l.sockets[0].(net.Listener).Addr(), "gossip", nonce)
	send(l.sockets[1].(net.PacketConn).LocalAddr(), "gossip", nonce, nonce)
	send(l.sockets[2].(net.PacketConn).LocalAddr(), nonce[1:], nonce+"0")
	eventually.True(t, "the nonce arrives twice", func() bool { return l.arrived.Load() >= 2 })
	if got := l.finish(); got != 2 {
		t.Errorf("the nonce arrived on %d sockets, want 2", got)
	}
}
