package netstack

import (
	"context"
	"net/netip"
	"testing"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/stacklink"
)

// A fault asks for a flow's backend before the SYN. If that one refuses, the fault has to follow the one that accepts.
func TestPinFollowsTheBackendThatAccepts(t *testing.T) {
	l := newLAN(t)
	hosts := []*host{l.addBackend("10.10.0.11"), l.addBackend("10.10.0.12")}
	client := l.addHost("10.10.0.20")
	l.publish()
	from, vip := netip.AddrPortFrom(client.addr, 40000), netip.AddrPortFrom(vipA, 80)
	accepting := hosts[0]
	if l.b.BackendOf(encap.ProtocolTCP, from, vip, true) == accepting.addr {
		accepting = hosts[1]
	}
	serveTCP(t, accepting, 80, nameOf(accepting))
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	c, err := gonet.DialTCPWithBind(ctx, client.Stack, client.full(from.Port()), tcpip.FullAddress{Addr: stacklink.ToAddr(vipA), Port: 80}, client.protocol())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if got := l.b.BackendOf(encap.ProtocolTCP, from, vip, false); got != accepting.addr {
		t.Errorf("the flow's backend is %s, want %s", got, accepting.addr)
	}
}
