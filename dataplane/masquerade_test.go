package dataplane

import (
	"bytes"
	"fmt"
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/policy/fault"
)

// star adds a star network with the hub 172.18.0.1.
func (r *rig) star() (hub *Port) {
	r.SetNetwork(&directory.Snapshot{ID: "star", Name: "star", MTU: 4000, Subnets: []directory.Subnet{
		{Prefix: netip.MustParsePrefix("172.18.0.0/16"), Gateway: ipOf("172.18.0.1")},
	}})
	return r.stack("hub", "172.18.0.1", StackPortConfig{NetworkID: "star", Hub: true})
}

// natPort adds a NAT port with 172.18.0.5 and fd18::5 to the star network.
func (r *rig) natPort(host *lan.Host, sandbox fault.Sandbox) *Port {
	v4, v6 := lan.Hop{Addr: ipOf("172.18.0.5"), Gateway: ipOf("172.18.0.1")}, lan.Hop{Addr: ipOf("fd18::5"), Gateway: ipOf("fd18::1")}
	return must(r.AddNATPort(PortConfig{
		NetworkID: "star", Addrs: []netip.Addr{v4.Addr, v6.Addr}, Host: host, Sandbox: sandbox, Exit: lan.Exit[*Port]{IPv4: v4, IPv6: v6},
	}))
}

// portBehind adds a port whose gateway leads to a NAT port.
func (r *rig) portBehind(nat *Port, name, addr string) *Port {
	return r.port(name, addr, PortConfig{Host: nat.cfg.Host, Exit: lan.Exit[*Port]{
		NAT: nat, IPv4: lan.Hop{Addr: ipOf(addr), Gateway: ipOf("10.0.0.1")}, IPv6: lan.Hop{Addr: ipOf("fd00::2"), Gateway: ipOf("fd00::1")},
	}})
}

func TestMasquerade(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const fromOutside = "SYN 203.0.113.7:1000 > 172.18.0.5:80"
		hub, nat := r.star(), r.natPort(r.host(lan.Profile{}), nil)
		a, b := r.portBehind(nat, "a", "10.0.0.2"), r.portBehind(nat, "b", "10.0.0.3")
		r.send(hub, fromOutside)
		r.expect("drop port_down 1")
		a.SetDefault()
		r.port("internal", "10.0.0.4", PortConfig{}).SetDefault()
		for _, c := range []struct {
			port                           *Port
			src, dst, hiddenSrc, hiddenDst string
		}{
			{a, "10.0.0.2:1000", "203.0.113.7:80", "172.18.0.5:1000", "203.0.113.7:80"},
			{a, "10.0.0.2:1000", "10.0.0.1:80", "172.18.0.5:1000", "172.18.0.1:80"},
			{a, "10.0.0.2:1001", "172.18.0.1:80", "172.18.0.5:2025", "172.18.0.1:80"},
			{a, "[fd00::2]:1000", "[2001:db8::7]:80", "[fd18::5]:1000", "[2001:db8::7]:80"},
			{b, "10.0.0.3:1000", "203.0.113.7:80", "172.18.0.5:2024", "203.0.113.7:80"},
		} {
			r.send(c.port, "SYN "+c.src+" > "+c.dst)
			r.expect("hub: SYN " + c.hiddenSrc + " > " + c.hiddenDst)
			r.send(hub, "SYN-ACK "+c.hiddenDst+" > "+c.hiddenSrc)
			r.expect(c.port.cfg.Name + ": SYN-ACK " + c.dst + " > " + c.src)
			equal(t, "MACs", r.macsAt(c.port.cfg.Name), ether.Addrs{Dst: c.port.cfg.MAC, Src: encap.EndpointMAC(ipOf("10.0.0.1"))})
		}
		r.send(a, "ask 10.0.0.2 > 10.0.0.1")
		r.expect("a: answer 10.0.0.1 > 10.0.0.2")
		r.send(a, times(3, "udp 10.0.0.9:1000 > 203.0.113.7:80")...)
		r.expect("drop spoofed_source 3", "warning: it sends from 10.0.0.9, which is not its address there")
		a.Close()
		r.send(hub, fromOutside)
		r.guards.probes <- probe{nat, build(fromOutside)}
		r.expect("drop port_down 2")
	})
}

func TestAddressesBehindNATPort(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.star()
		nat := r.natPort(nil, nil)
		a := r.portBehind(nat, "a", "10.0.0.2")
		a.SetDefault()
		inside := func(p *Port, from string) string { return fmt.Sprint(p.Inside(endOf(from), endOf("172.18.0.5:80"))) }
		equal(t, "from the hub", inside(nat, "172.18.0.1:7"), "10.0.0.1:7 10.0.0.2:80")
		equal(t, "from outside", inside(nat, "203.0.113.7:7"), "203.0.113.7:7 10.0.0.2:80")
		equal(t, "without NAT", inside(a, "172.18.0.1:7"), "172.18.0.1:7 172.18.0.5:80")
		equal(t, "gateways", fmt.Sprint(r.Gateways("star", ipOf("172.18.0.5"))), "[10.0.0.1 fd00::1]")
		equal(t, "gateways on an unknown network", len(r.Gateways("other", ipOf("172.18.0.5"))), 0)
		if _, err := r.AddNATPort(nat.cfg); err == nil {
			t.Error("a second port has got the same addresses")
		}
	})
}

func TestHubsDatagramsAreFragmented(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		hub := r.star()
		r.portBehind(r.natPort(nil, nil), "a", "10.0.0.2").SetDefault()
		r.send(hub, "udp 203.0.113.7:53 > 172.18.0.5:1000 2000", "udp [2001:db8::7]:53 > [fd18::5]:1000 2000")
		r.expect("a: fragment 0+1424 203.0.113.7 > 10.0.0.2", "a: fragment 1424+556 203.0.113.7 > 10.0.0.2",
			"a: fragment 0+1400 2001:db8::7 > fd00::2", "a: fragment 1400+560 2001:db8::7 > fd00::2")
	})
}

func TestIPv6FragmentsCanBeSplitAgain(t *testing.T) {
	whole, ids := encap.IPv6(build("udp [fd00::2]:1 > [fd00::3]:2 3000")), map[string]bool{}
	for range 2 {
		var joined []byte
		fragment6(whole, make([]byte, 1500), func(large []byte) bool {
			fragment6(large, make([]byte, 1280), func(small []byte) bool {
				ip := must(encap.ParseIP(small))
				equal(t, "offset", ip.FragmentOffset, len(joined))
				joined, ids[string(small[44:48])] = append(joined, ip.Payload()...), true
				equal(t, "more fragments", ip.MoreFragments, len(joined) < whole.PayloadLen())
				return true
			})
			return true
		})
		equal(t, "the payload is the same", bytes.Equal(joined, whole.Payload()), true)
	}
	equal(t, "identifications of two datagrams", len(ids), 2)
}
