package overlay

import (
	"net/netip"
	"testing"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/model/directory"
)

func TestGatewayLeadsToMachine(t *testing.T) {
	remove := giveMachine(t, "192.0.2.1/24", "192.0.2.2/24")
	n := newNode(t, "a")
	n.control.state.addr = ip("192.0.2.2")
	gateway := n.start().bridge.gateway()
	server := func(addr string, gateways ...netip.Addr) string {
		if to, ok := n.NameServer(netip.AddrPortFrom(ip(addr), 53), gateways); ok {
			return to.Addr().String()
		}
		return "none"
	}
	prints(t, "addresses", "192.0.2.2 192.0.2.2", n.HostAddr(), n.MachineAddr())
	prints(t, "name servers", "192.0.2.2 192.0.2.2 192.0.2.2 10.0.1.1", server(gateway.String()), server("172.17.0.1"), server("10.0.1.1", ip("10.0.1.1")), server("10.0.1.1"))
	aliases := func(to netip.Addr) []netip.Addr {
		return n.Guards().Aliases(gateway.Next(), encap.ProtocolTCP, netip.AddrPortFrom(to, 80))
	}
	prints(t, "aliases", "[192.0.2.2] []", aliases(gateway), aliases(ip("192.0.2.1")))

	defer must(n.forward("", directory.Port{Protocol: directory.UDP, Published: 53}, netip.Addr{}, nil)).Close()
	equal(t, "a published port", n.bridge.machine.addrFor(encap.ProtocolUDP, 53), n.addr)
	equal(t, "the same port of TCP", n.bridge.machine.addrFor(encap.ProtocolTCP, 53), ip("192.0.2.2"))
	equal(t, "the node does not ask from loopback", server(gateway.String()), "192.0.2.2")

	remove()
	prints(t, "offline", "172.18.0.1 127.0.0.1 none", n.HostAddr(), n.MachineAddr(), server(gateway.String()))
	wantWarnings(t, n.Warnings(), "This machine has no network")
	giveMachine(t, "192.0.2.3/24")
	n.bridge.machine.read = time.Time{}
	equal(t, "on another network", n.MachineAddr(), ip("192.0.2.3"))
}

func TestGatewayOfOfflineMachine(t *testing.T) {
	for publish, want := range map[string]netip.Addr{"0.0.0.0": loopback, "::1": {}} {
		n := newNode(t, "a")
		n.o.cfg.PublishAddrs = []netip.Addr{ip(publish)}
		f := must(n.start().forward("", directory.Port{}, netip.Addr{}, nil))
		equal(t, "port on "+publish, n.bridge.machine.addrFor(encap.ProtocolTCP, f.Number()), want)
		check(t, f.Close())
	}
}

func TestOverlayAddressesStayInside(t *testing.T) {
	giveMachine(t, "10.0.2.200/24")
	n := newNode(t, "a").start()
	must(n.Acquire(plainNet))
	must(n.Acquire(secretNet))
	port := n.namer(BridgeID, loopback, nil)
	for to, want := range map[string]bool{"10.0.1.5:80": false, "10.0.2.5:80": true, "10.0.3.5:80": true} {
		equal(t, to+" leaves", port.Leaves(encap.ProtocolTCP, addrPort(to)), want)
		equal(t, to+" is forbidden", port.Forbids(BridgeID, firewall.Flow{Protocol: encap.ProtocolTCP, Remote: addrPort(to)}), !want)
	}
	used, _ := n.o.takenSubnets()
	equal(t, "subnets in use", used, prefixes("172.18.0.0/16", "10.0.1.0/24", "10.0.2.0/24"))
}
