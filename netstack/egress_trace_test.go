package netstack

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/packet/ip6"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A rawEgress is an egress without a sandbox. The test sends packets, and reads the answers.
type rawEgress struct {
	*Egress
	t       *testing.T
	answers chan []byte
}

var (
	sandbox4 = gateway.Addr().Next()
	sandbox6 = ip6.OnBridge(sandbox4)
)

func newRawEgress(t *testing.T, cfg EgressConfig) *rawEgress {
	needsNoWayOut(t)
	e := &rawEgress{t: t, answers: make(chan []byte, 64)}
	cfg.Gateway, cfg.MTU, cfg.Drops, cfg.Send = gateway, 1500, new(drops.Counters), func(frames [][]byte) {
		for _, f := range frames {
			e.answers <- bytes.Clone(f[pkt.MetaLen:])
		}
	}
	e.Egress = must(NewEgress(cfg))
	run(t, e.Run)
	return e
}

// probe returns a frame with a datagram from port 7 to port 9, or with an echo request of identifier 7 and number 9.
func probe(kind string, from, to netip.Addr, ttl uint8, size int) []byte {
	frame := datagramFrame(netip.AddrPortFrom(from, 7), netip.AddrPortFrom(to, 9), "complete", make([]byte, size))
	p := must(encap.ParseIP(frame[pkt.MetaLen:]))
	if message := p.Payload(); kind == "ping" {
		var pseudo encap.Sum
		copy(message, []byte{8, 0, 0, 0, 0, 7, 0, 9})
		if p.Protocol = encap.ProtocolICMP; p.Is6() {
			p.Protocol, message[0] = encap.ProtocolICMPv6, 128
			pseudo = p.PseudoSum(len(message))
		}
		binary.BigEndian.PutUint16(message[2:], encap.Checksum(message, pseudo))
	}
	if p.Is6() {
		p.Packet[6], p.Packet[7] = p.Protocol, ttl
	} else {
		p.Packet[8], p.Packet[9] = ttl, p.Protocol
		encap.IPv4(p.Packet).UpdateChecksum()
	}
	return frame
}

// expect wants a TCP reset, or an ICMP message as "TYPE/CODE SOURCE". An error has to quote sent. It returns the
// message's second word.
func (e *rawEgress) expect(sent []byte, want string) uint32 {
	e.t.Helper()
	eventually.Within(testTimeout).True(e.t, want, func() bool { return len(e.answers) > 0 })
	p, about := must(encap.ParseIP(<-e.answers)), must(encap.ParseIP(sent[pkt.MetaLen:]))
	message := p.Payload()
	if p.Protocol == encap.ProtocolTCP && encap.TCP(message).Flags()&encap.TCPFlagRST != 0 {
		prints(e.t, "answer", want, "reset")
		return 0
	}
	prints(e.t, "answer", want, fmt.Sprintf("%d/%d", message[0], message[1]), strings.ReplaceAll(p.Src().String(), e.gatewayOf(p.Dst()).String(), "gateway"))
	var pseudo encap.Sum
	if p.Is6() {
		pseudo = p.PseudoSum(len(message))
	}
	prints(e.t, "checksum", "0", encap.Checksum(message, pseudo))
	if isReply := message[0] == 0 || message[0] == 129; !isReply {
		prints(e.t, "quote in "+want, identityOf(about), identityOf(must(encap.ParseIP(message[icmpHeaderLen:]))))
	}
	return binary.BigEndian.Uint32(message[4:])
}

// identityOf returns the fields by which a client recognises its packet.
func identityOf(p encap.IP) string {
	head := [8]byte(p.Payload())
	if p.Protocol == encap.ProtocolUDP {
		clear(head[4:])
	} else if p.Protocol != encap.ProtocolTCP {
		clear(head[2:4])
	}
	return fmt.Sprint(p.Src(), p.Dst(), p.Protocol, head)
}

func (e *rawEgress) ask(frame []byte, want string) uint32 {
	e.t.Helper()
	e.Deliver(frame, 1)
	return e.expect(frame, want)
}

// behindRouter returns an egress whose datagrams take this way:
//
//	machine .1 ── 192.0.2.0/24 ── .2 router .2 ── 198.51.100.0/24, MTU 1300 ── .3 server
func behindRouter(t *testing.T) *rawEgress {
	l := lab.New(t)
	machine, router, server := l.Host("machine"), l.Host("router"), l.Host("server")
	for _, h := range []*lab.Host{machine, router, server} {
		for name, value := range map[string]string{
			"ipv4.ip_forward": "1", "ipv4.icmp_ratemask": "0", "ipv4.ping_group_range": "0 0",
			"ipv6.conf.all.forwarding": "1", "ipv6.icmp.ratelimit": "0", "ipv6.conf.default.accept_dad": "0",
		} {
			h.Sysctl("net."+name, value)
		}
	}
	end := func(h *lab.Host, name string, addrs ...string) lab.End {
		return lab.End{Host: h, Name: name, Addrs: addrs}
	}
	l.Veth(1500, end(machine, "a", "192.0.2.1/24", "2001:db8:a::1/64"), end(router, "a", "192.0.2.2/24", "2001:db8:a::2/64"))
	l.Veth(1300, end(server, "b", "198.51.100.3/24", "2001:db8:b::3/64"), end(router, "b", "198.51.100.2/24", "2001:db8:b::2/64"))
	machine.Route("0.0.0.0/0", "a", netip.MustParseAddr("192.0.2.2"))
	machine.Route("::/0", "a", netip.MustParseAddr("2001:db8:a::2"))
	server.Route("0.0.0.0/0", "b", netip.MustParseAddr("198.51.100.2"))
	server.Route("::/0", "b", netip.MustParseAddr("2001:db8:b::2"))
	e := newRawEgress(t, EgressConfig{})
	e.open = func(protocol uint8, from *clientaddr.Source, to netip.AddrPort) (s *datagramSocket, err error) {
		err = machine.Do(func() (err error) { s, err = openDatagram(protocol, from, to); return err })
		return s, err
	}
	return e
}

func TestTraceroute(t *testing.T) {
	t.Parallel() // new devices may take a second
	e := behindRouter(t)
	server4, server6 := netip.MustParseAddr("198.51.100.3"), netip.MustParseAddr("2001:db8:b::3")
	for _, tc := range []struct {
		kind     string
		from, to netip.Addr
		hops     []string
	}{
		{"udp", sandbox4, server4, []string{"11/0 gateway", "11/0 192.0.2.2", "3/3 198.51.100.3"}},
		{"udp", sandbox6, server6, []string{"3/0 gateway", "3/0 2001:db8:a::2", "1/4 2001:db8:b::3"}},
		{"ping", sandbox4, server4, []string{"11/0 gateway", "11/0 192.0.2.2", "0/0 198.51.100.3"}},
		{"ping", sandbox6, server6, []string{"3/0 gateway", "3/0 2001:db8:a::2", "129/0 2001:db8:b::3"}},
		{"ping", sandbox6, netip.MustParseAddr("2001:db8:c::1"), []string{"3/0 gateway", "1/0 gateway"}}, // the router has no route
	} {
		for i, want := range tc.hops {
			e.ask(probe(tc.kind, tc.from, tc.to, uint8(i+1), 4), want)
		}
	}
	prints(t, "identifier and number", fmt.Sprint(7<<16|9), e.ask(probe("ping", sandbox4, server4, 64, 4), "0/0 198.51.100.3"))
	prints(t, "MTU of IPv6", "1300", e.ask(probe("udp", sandbox6, server6, 9, 1400), "2/0 gateway"))
	for range 2 { // first the router refuses the datagram, then the machine
		prints(t, "MTU of IPv4", "1300", e.ask(probe("udp", sandbox4.Next(), server4, 64, 1400), "3/4 gateway"))
	}
	fragmentable := probe("udp", sandbox4.Next().Next(), server4, 64, 1400)
	ip := encap.IPv4(fragmentable[pkt.MetaLen:])
	ip.SetID(1)
	ip.UpdateChecksum()
	e.ask(fragmentable, "3/3 198.51.100.3")
	prints(t, "counters", "5 3 3 6", e.cfg.Drops.Count(drops.TTLExpired), e.cfg.Drops.Count(drops.TooBig), e.Stats().DatagramsLost, e.Stats().Pings)
}
