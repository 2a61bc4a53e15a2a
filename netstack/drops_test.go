package netstack

import (
	"maps"
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// The balancer and its stack count each datagram that they do not pass on.
func TestBalancerCountsDrops(t *testing.T) {
	dropped := new(drops.Counters)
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

func TestEgressCountsDrops(t *testing.T) {
	e := newRawEgress(t, EgressConfig{})
	far := netip.MustParseAddr("203.0.113.1")
	e.ask(probe("udp", sandbox4, gateway.Addr(), 64, 0), "3/3 gateway")
	e.Deliver(make([]byte, 30), 1)
	awaitText(t, "malformed packets", "1", func() any { return e.cfg.Drops.Count(drops.StackMalformed) })

	odd := probe("ping", sandbox4, far, 64, 0)
	message := odd[pkt.MetaLen+encap.IPv4HeaderLen:]
	message[1], message[3] = 1, message[3]-1 // another code, and its checksum
	e.Deliver(odd, 1)
	f := &egressFlow{e: e.Egress, key: egressFlowKey{encap.ProtocolICMP, netip.AddrPortFrom(sandbox4, 7), netip.AddrPortFrom(far, 0)}}
	f.deliverPing(message[:4])
	e.stack.RemoveNIC(nic) // as during the shutdown
	f.deliverPing(message)
	prints(t, "closed, and sent outside", "2 0", e.cfg.Drops.Count(drops.PortClosed), e.cfg.Drops.Count(drops.SendFailed))
}
