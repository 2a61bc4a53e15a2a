package udp

import (
	"bytes"
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/encap"
)

// One socket at the wildcard, with a port of the kernel's choice, sends and receives in both
// address families.
func TestWildcard(t *testing.T) {
	for _, v6 := range []bool{false, true} {
		fixedA, peer := pair(t, 1400, v6)
		roaming := open(t, hostOf[fixedA], "[::]:0")
		at := netip.AddrPortFrom(fixedA.Local().Addr(), roaming.Local().Port())
		want := datagrams(4, 1000, 10)

		out := roaming.NewSender()
		if _, err := out.Send(NewAddr(peer.Local()), out.DataPort(), want, 1000, encap.ECNCE); err != nil {
			t.Fatal(err)
		}
		if got, _, ecn, from := collect(t, peer, len(want)); !bytes.Equal(got, want) || ecn != encap.ECNCE || from != at.Addr() {
			t.Errorf("from the wildcard: %d bytes from %s with ECN %d", len(got), from, ecn)
		}
		if _, err := peer.NewSender().Send(NewAddr(at), 0, want, 1000, encap.ECNCE); err != nil {
			t.Fatal(err)
		}
		if got, _, ecn, from := collect(t, roaming, len(want)); !bytes.Equal(got, want) || ecn != encap.ECNCE || from != peer.Local().Addr() {
			t.Errorf("to the wildcard: %d bytes from %s with ECN %d", len(got), from, ecn)
		}
		for _, to := range []string{"192.0.2.2:1", "[2001:db8::2]:1", "192.0.2.2:1"} {
			if mtu, err := roaming.MTU(NewAddr(netip.MustParseAddrPort(to))); mtu != 1400 {
				t.Errorf("MTU to %s: %d, %v", to, mtu, err)
			}
		}
	}
}
