package netstack

import (
	"maps"
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// The balancer and its stack count each datagram that they do not pass on.
func TestBalancerCountsDrops(t *testing.T) {
	dropped := new(Drops)
	l := newLAN(t, func(c *BalancerConfig) { c.Drops = dropped })
	backend := l.addBackend("10.10.0.11")
	l.drain(backend)
	l.publish()
	client := netip.AddrPortFrom(backend.addr, 4000)
	send := func(to netip.AddrPort, size int) {
		l.b.Deliver(datagramFrame(client, to, "complete", make([]byte, size)), 1)
	}
	send(netip.AddrPortFrom(vipA, 53), 1)
	send(netip.AddrPortFrom(lbAddr.Addr(), 53), 1)
	l.b.Deliver(make([]byte, 40), 1)
	unread, err := l.b.DialContext(t.Context(), "udp", client)
	if err != nil {
		t.Fatal(err)
	}
	defer unread.Close()
	for range 256 + 3 { // its buffer has 256 KiB
		send(netip.MustParseAddrPort(unread.LocalAddr().String()), 1024)
	}
	want := map[string]uint64{"no_backend": 1, "port_closed": 1, "stack_malformed": 1, "stack_receive_buffer_full": 3}
	eventually.Within(testTimeout).True(t, "the drops are counted", func() bool {
		got, _ := dropped.Counts()
		return maps.Equal(got, want)
	})
}
