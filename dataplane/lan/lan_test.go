package lan

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/encap"
)

// A port that sends from ever new MACs evicts only its own.
func TestMACLimit(t *testing.T) {
	var table MACs[string]
	virtual := encap.MAC{0, 0, 0x5e}
	table.Learn(virtual, "flooder")
	table.Learn(virtual, "router")
	for i := range 10 * MaxMACs {
		table.Learn(encap.MAC{2, byte(i >> 8), byte(i)}, "flooder")
	}
	if len(table.ports) != MaxMACs+1 || table.Port(virtual) != "router" {
		t.Errorf("%d MACs, and %q has the router's", len(table.ports), table.Port(virtual))
	}
	if table.Forget("flooder"); len(table.ports) != 1 || len(table.byPort) != 1 {
		t.Errorf("a closed port has left %d MACs", len(table.ports)-1)
	}
}

// A flow that is in use outlives any number of others, and the table stays within its limit.
func TestConntrackLimit(t *testing.T) {
	local := netip.AddrPortFrom(floating, 1)
	var c Conntrack[string]
	c.Out(datagram(local, server), OtherAddr, server.Addr(), "busy")
	for port := range uint16(3 * MaxFlows) {
		c.Out(datagram(netip.AddrPortFrom(floating, port+2), server), OtherAddr, server.Addr(), "idle")
		if got, _, _ := c.In(datagram(server, local)); got != "busy" || len(c.byInside) > MaxFlows {
			t.Fatalf("after %d flows the table has %d, and the busy one is %q", port, len(c.byInside), got)
		}
	}
}

func TestWarnsOnce(t *testing.T) {
	for why := range numReasons {
		var at []int
		h := new(Host)
		for packet := 1; packet < 10; packet++ {
			h.Warn = func(d *Drops) {
				at = append(at, packet)
				if cause, remedy, _ := d.Explain("web"); !strings.Contains(cause, "web are dropped on network net: it") || remedy == "" {
					t.Errorf("reason %d: %q, %q", why, cause, remedy)
				}
			}
			h.Note(why, "net", netip.IPv6Loopback())
		}
		if !slices.Equal(at, []int{minDrops}) {
			t.Errorf("reason %d warns at the packets %v", why, at)
		}
	}
}
