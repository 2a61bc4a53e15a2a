package dataplane

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"testing"

	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
	"github.com/ovnd/ovnd/internal/policy/fault"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// openSockets is a sandbox with some connections.
type openSockets struct{ flows []flowtrack.Flow }

func (*openSockets) Names() fault.Names                          { return fault.Names{} }
func (*openSockets) LookedUp(netip.Addr, func(string) bool) bool { return false }
func (s *openSockets) Connections() []flowtrack.Flow             { return s.flows }

// The hosts a and b are two interfaces of one sandbox here. Answers from outside return to the address that asked.
func TestAnswersReturnToTheirAddress(t *testing.T) {
	t.Parallel()
	w := twoNodes(t, 1500, false)
	sw, hidden, server := w.nodes[0].sw, netip.MustParseAddr("172.18.0.2"), netip.MustParseAddrPort("203.0.113.7:53")
	nat, sockets := addGateway(w, hidden), new(openSockets)
	nat.cfg.Sandbox = sockets
	var subnets []netip.Prefix
	b := ourBridge(w, func(_ byte, cfg *PortConfig) {
		cfg.Exit = lan.Exit[*Port]{NAT: nat, IPv4: lan.Hop{Addr: cfg.Addrs[0], Gateway: netip.MustParseAddr("10.10.0.1")}}
		subnets = []netip.Prefix{netip.PrefixFrom(cfg.Addrs[0], 24)}
	})
	nat.cfg.Host = new(lan.Host)
	nat.cfg.Host.SetProfile(lan.Profile{Addrs: subnets})
	datagram := func(from, to netip.AddrPort) []byte {
		p := udpPacket(from.Addr(), to.Addr(), to.Port())
		binary.BigEndian.PutUint16(p[encap.IPv4HeaderLen:], from.Port())
		return p
	}
	atHub := func() uint64 { // not the total, which has what the devices send by themselves
		networks := sw.Stats().Networks
		return networks[slices.IndexFunc(networks, func(n NetworkStats) bool { return n.ID == "star" })].Ledger.PortOut.Packets
	}
	ask := func(name byte, port uint16) {
		t.Helper()
		before := atHub()
		request := datagram(netip.AddrPortFrom(hostAddr(name), port), server)
		if err := b.wires[name].Send(framed(sw.entryOf(b.ports[name]).net.gatewayMAC, hostMAC(name), request)); err != nil {
			t.Fatal(err)
		}
		if !eventually.Within(testTimeout).Holds(func() bool { return atHub() > before }) {
			t.Fatalf("the request of %c does not reach the hub: %v", name, sw.Stats().Total.Drops)
		}
	}
	expect := func(what string, port uint16, name byte) {
		t.Helper()
		frame := append(make([]byte, pkt.MetaLen), datagram(server, netip.AddrPortFrom(hidden, port))...)
		nat.writers[0].unmasquerade(frame)
		answer := encap.IPv4(frame[pkt.MetaLen:])
		if got := netip.AddrPortFrom(answer.Dst(), binary.BigEndian.Uint16(answer[encap.IPv4HeaderLen+2:])); got != netip.AddrPortFrom(hostAddr(name), port) {
			t.Errorf("%s: the answer goes to %s, want %c at port %d", what, got, name, port)
		}
	}
	b.ports['a'].SetDefault()
	ask('a', 1000)
	ask('b', 2000)
	expect("the default interface", 1000, 'a')
	expect("another interface", 2000, 'b')

	sockets.flows = []flowtrack.Flow{{Protocol: encap.ProtocolUDP, Local: netip.AddrPortFrom(hostAddr('a'), 1000), Remote: server}}
	b.ports['b'].SetDefault()
	expect("an open connection after the route has moved", 1000, 'a')
	expect("a new connection from outside", 3000, 'b')
}
