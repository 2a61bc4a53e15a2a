package lan

import (
	"cmp"
	"encoding/binary"
	"net/netip"
	"testing"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

var (
	floating = netip.MustParseAddr("10.0.0.200")
	server   = netip.MustParseAddrPort("192.0.2.1:80")
)

func segment(from, to netip.AddrPort, flags uint16) *flowtrack.Parsed {
	p := new(flowtrack.Parsed)
	p.Parse(encap.NewTCPSegment(from, to, flags, 0, 0, 0))
	return p
}

func datagram(from, to netip.AddrPort) *flowtrack.Parsed {
	b := make([]byte, encap.IPv4HeaderLen+encap.UDPHeaderLen)
	encap.PutIPv4(b, from.Addr(), to.Addr(), encap.ProtocolUDP, encap.UDPHeaderLen)
	binary.BigEndian.PutUint16(b[encap.IPv4HeaderLen:], from.Port())
	binary.BigEndian.PutUint16(b[encap.IPv4HeaderLen+2:], to.Port())
	p := new(flowtrack.Parsed)
	p.Parse(b)
	return p
}

// send passes a packet from the host, and returns its source outside.
func send(c *Conntrack[string], p *flowtrack.Parsed, from Source, value string) netip.AddrPort {
	port, _ := c.Out(p, from, server.Addr(), value)
	return netip.AddrPortFrom(netip.MustParseAddr("172.18.0.2"), cmp.Or(port, encap.UDP(p.Payload()).SrcPort()))
}

// Flows that differ only in the host's address get their own answers, whichever begins.
func TestOnePortAtSeveralAddresses(t *testing.T) {
	type end struct {
		name string
		from Source
	}
	own, first, second := end{"10.0.0.2", DefaultAddr}, end{"10.0.0.200", OtherAddr}, end{"10.0.0.201", OtherAddr}
	tcp := func(from, to netip.AddrPort) *flowtrack.Parsed {
		if from == server {
			return segment(from, to, encap.TCPFlagSYN|encap.TCPFlagACK)
		}
		return segment(from, to, encap.TCPFlagSYN)
	}
	for _, packet := range []func(from, to netip.AddrPort) *flowtrack.Parsed{datagram, tcp} {
		for _, order := range [][]end{{own, first, second}, {first, own, second}, {first, second, own}} {
			var c Conntrack[string]
			outside := make(map[end]netip.AddrPort)
			for _, e := range order {
				outside[e] = send(&c, packet(netip.MustParseAddrPort(e.name+":5060"), server), e.from, e.name)
			}
			for e, at := range outside {
				got, port, tracked := c.In(packet(server, at))
				if !tracked {
					got = own.name
				}
				if port = cmp.Or(port, at.Port()); got != e.name || port != 5060 {
					t.Errorf("%v: the answer for %s goes to %s, port %d", order, e.name, got, port)
				}
			}
		}
	}
}

// A UDP server on all addresses keeps its port when the default route moves.
func TestReservationFollowsDefaultRoute(t *testing.T) {
	var c Conntrack[string]
	for _, local := range []string{"10.0.0.2:53", "10.0.1.2:53"} {
		at := send(&c, datagram(netip.MustParseAddrPort(local), server), DefaultAddr, local)
		if _, _, tracked := c.In(datagram(server, at)); tracked || at.Port() != 53 {
			t.Errorf("%s answers from %s; its client stays with that address: %t", local, at, tracked)
		}
	}
}

// A quiet TCP connection outlives floods of all other kinds of flows.
func TestQuietConnectionOutlivesFloods(t *testing.T) {
	const syn, ack, fin, rst = encap.TCPFlagSYN, encap.TCPFlagACK, encap.TCPFlagFIN, encap.TCPFlagRST
	// exchange sends segments in turn from the host and to it.
	exchange := func(c *Conntrack[string], local netip.AddrPort, value string, flags ...uint16) (outside netip.AddrPort) {
		for i, f := range flags {
			if i%2 == 0 {
				outside = send(c, segment(local, server, f), OtherAddr, value)
			} else {
				c.In(segment(server, outside, f))
			}
		}
		return outside
	}
	for name, flags := range map[string][]uint16{
		"UDP": nil, "unanswered": {syn}, "refused": {syn, rst | ack}, "scanned": {syn, syn | ack, rst}, "closed": {syn, syn | ack, fin | ack, fin | ack, ack},
	} {
		var c Conntrack[string]
		quiet, pinned := netip.AddrPortFrom(floating, 1), netip.AddrPortFrom(floating, 2)
		quiet = exchange(&c, quiet, "quiet", syn, syn|ack, ack)
		c.Pin(flowtrack.Flow{Protocol: encap.ProtocolTCP, Local: pinned, Remote: server}, server.Addr(), "quiet")
		for port := range uint16(3 * MaxFlows) {
			local := netip.AddrPortFrom(floating, port+3)
			if exchange(&c, local, "flood", flags...); flags == nil {
				c.In(datagram(server, send(&c, datagram(local, server), OtherAddr, "flood")))
			}
		}
		for _, local := range []netip.AddrPort{quiet, pinned} {
			if got, _, _ := c.In(segment(server, local, ack)); got != "quiet" {
				t.Errorf("after a flood of %s flows, the connection from %s has the value %q", name, local, got)
			}
		}
	}
}

// A connection may send between its pin and the move of the default route.
func TestPinOutlivesPacketsOfTheDefaultAddress(t *testing.T) {
	var c Conntrack[string]
	local := netip.AddrPortFrom(floating, 40000)
	c.Pin(flowtrack.Flow{Protocol: encap.ProtocolTCP, Local: local, Remote: server}, server.Addr(), "old")
	send(&c, segment(local, server, encap.TCPFlagACK), DefaultAddr, "old")
	if got, _, tracked := c.In(segment(server, local, encap.TCPFlagACK)); got != "old" || !tracked {
		t.Errorf("the answer goes to %q, tracked: %t", got, tracked)
	}
}
