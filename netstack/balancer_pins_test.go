package netstack

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/netstack/stacklink"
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

func TestBackendOfFlows(t *testing.T) {
	l := newLAN(t)
	first, other, client := l.addBackend("10.10.0.11"), l.addBackend("10.10.0.12"), l.addHost("10.10.0.20")
	for _, h := range []*host{first, other} {
		serveUDP(t, h, 80, func([]byte) []byte { return []byte(h.addr.String()) })
		serveTCP(t, h, 80, func(c net.Conn) { fmt.Fprintln(c, h.addr); io.Copy(io.Discard, c) })
	}
	l.publish()
	backendOf := func(protocol uint8, c net.Conn, opens bool) string {
		return l.b.BackendOf(protocol, netip.MustParseAddrPort(c.LocalAddr().String()), netip.AddrPortFrom(vipA, 80), opens).String()
	}
	stream, pinned, open, late := must(dialVIP(t, client, 80)), dialUDP(t, client, 80), dialUDP(t, client, 80), dialUDP(t, client, 80)
	prints(t, "an open connection", request(t, stream, "?"), backendOf(encap.ProtocolTCP, stream, false))
	prints(t, "an unknown flow", "invalid IP", backendOf(encap.ProtocolUDP, pinned, false))
	prints(t, "a pinned flow", backendOf(encap.ProtocolUDP, pinned, true), exchange(t, pinned, []byte("?"), testTimeout))
	prints(t, "an open flow", exchange(t, open, []byte("?"), testTimeout), backendOf(encap.ProtocolUDP, open, false))
	if backendOf(encap.ProtocolUDP, late, true) != first.addr.String() {
		first, other = other, first
	}
	l.remove(first)
	l.publish()
	for _, opens := range []bool{true, false} {
		prints(t, "a pin whose backend was removed", other.addr.String(), backendOf(encap.ProtocolUDP, late, opens))
	}
	l.b.pins.Expire(time.Now().Add(2 * pinTimeout))
	prints(t, "an expired pin", "invalid IP", backendOf(encap.ProtocolUDP, late, false))
}
