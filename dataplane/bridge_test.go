package dataplane

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/dataplane/tun"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/packet/ip6"
	"github.com/ovnd/ovnd/internal/policy/fault"
)

// The hosts of the tests' bridge have the addresses 10.10.0.2 and fd00::2 and up, in this order. Those in
// upper case have NET_ADMIN.
const bridgeHosts = "abRS"

func hostAddr(name byte) netip.Addr {
	return netip.AddrFrom4([4]byte{10, 10, 0, byte(2 + strings.IndexByte(bridgeHosts, name))})
}

func hostAddr6(name byte) netip.Addr {
	return netip.AddrFrom16([16]byte{0xfd, 15: hostAddr(name).As4()[3]})
}
func hostMAC(name byte) encap.MAC { return encap.EndpointMAC(hostAddr(name)) }

// A testBridge has hosts without addresses, whose kernels send nothing.
type testBridge struct {
	t     *testing.T
	wires map[byte]*lab.Wire
	ports map[byte]*Port // of our switch
}

func silentHost(l *lab.Lab, name string) *lab.Host {
	h := l.Host(name)
	h.Sysctl("net/ipv6/conf/default/disable_ipv6", "1")
	return h
}

func linuxBridge(w *world) *testBridge {
	b, machine := &testBridge{t: w.t, wires: make(map[byte]*lab.Wire)}, silentHost(w.Lab, "linux")
	for _, name := range []byte(bridgeHosts) {
		h := silentHost(w.Lab, "linux-"+string(name))
		w.Veth(1500, lab.End{Host: h, Name: "eth0"}, lab.End{Host: machine, Name: string(name)})
		b.wires[name] = h.Wire("eth0")
	}
	machine.Bridge("br0", strings.Split(bridgeHosts, "")...)
	return b
}

// ourBridge creates the network "net" on the first node. change may complete the configuration of each port.
func ourBridge(w *world, change func(name byte, cfg *PortConfig)) *testBridge {
	w.network("net", 4097, 1500, "10.10.0.0/24", "fd00::/64")
	w.publish("net", func(s *directory.Snapshot) { s.Bridge, s.Multicast, s.Peers = true, true, nil })
	b := &testBridge{t: w.t, wires: make(map[byte]*lab.Wire), ports: make(map[byte]*Port)}
	for _, name := range []byte(bridgeHosts) {
		h := silentHost(w.Lab, "ours-"+string(name))
		cfg := PortConfig{
			NetworkID: "net", Name: string(name), Addrs: []netip.Addr{hostAddr(name), hostAddr6(name)}, MAC: hostMAC(name), MTU: 1500,
			DerivedAddrs: []netip.Addr{ip6.LinkLocal(hostMAC(name))}, Host: new(lan.Host),
		}
		cfg.Host.SetProfile(lan.Profile{NetAdmin: unicode.IsUpper(rune(name))})
		change(name, &cfg)
		err := h.Do(func() (err error) {
			cfg.Queues, err = tun.CreateTAP("eth0", cfg.MAC, 1500, 1)
			return err
		})
		if err == nil {
			h.Up("eth0")
			b.ports[name], err = w.nodes[0].sw.AddPort(cfg)
		}
		if err != nil {
			w.t.Fatal(err)
		}
		b.wires[name] = h.Wire("eth0")
	}
	return b
}

// receivers sends a frame, and returns the hosts that get its payload before a broadcast that follows it. A name has
// a ' after it if the frame's MACs have changed.
func (b *testBridge) receivers(from byte, frame []byte) (names string) {
	b.t.Helper()
	end := framed(encap.BroadcastMAC, hostMAC(from), udpPacket(hostAddr(from), netip.MustParseAddr("10.10.0.255"), 9))
	if err := errors.Join(b.wires[from].Send(frame), b.wires[from].Send(end)); err != nil {
		b.t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(b.t.Context(), testTimeout)
	defer cancel()
	for _, name := range []byte(strings.ReplaceAll(bridgeHosts, string(from), "")) {
		_, err := b.wires[name].Find(ctx, func(f lab.Frame) bool {
			if !f.Outgoing && bytes.HasSuffix(f.Data, frame[encap.EthernetHeaderLen+4:]) { // the kernel removes a VLAN tag
				names += string(name)
				if !bytes.Equal(f.Data[:12], frame[:12]) {
					names += "'"
				}
			}
			return !f.Outgoing && bytes.Equal(f.Data, end)
		})
		if err != nil {
			b.t.Fatalf("%c gets no broadcast of %c: %v", name, from, err)
		}
	}
	return names
}

// framed returns the frame for an IP or ARP packet.
func framed(dst, src encap.MAC, packet []byte) []byte {
	etherType := map[byte]uint16{0: encap.EtherTypeARP, 4: encap.EtherTypeIPv4, 6: encap.EtherTypeIPv6}[packet[0]>>4]
	return append(binary.BigEndian.AppendUint16(slices.Concat(dst[:], src[:]), etherType), packet...)
}

func udpPacket(src, dst netip.Addr, port uint16) []byte {
	b := rawPacket(pkt.Meta{}, src, dst, encap.ProtocolUDP)[ether.HeaderLen:]
	binary.BigEndian.PutUint16(b[len(b)-58:], port)
	return b
}

// neighbourPacket returns ARP or neighbour discovery, in which sender asks for target or answers it.
func neighbourPacket(answers bool, mac encap.MAC, sender, target netip.Addr) []byte {
	b := make([]byte, encap.NDLen)
	switch {
	case sender.Is4() && answers:
		encap.PutARPReply(b, encap.ARP{Sender: target, Target: sender}, mac)
	case sender.Is4():
		encap.PutARPRequest(b, mac, sender, target)
	case answers:
		encap.PutNA(b, encap.NS{Src: target, Target: sender}, mac)
	default:
		encap.PutNS(b, mac, sender, target)
	}
	if sender.Is4() {
		return b[:encap.ARPLen]
	}
	return b
}

// A bridgeCase is a frame, and the hosts that get it. Our bridge differs from Linux only if there is a reason.
type bridgeCase struct {
	name                string
	from                byte
	frame               []byte
	linux, ours, reason string
}

func bridgeCases() []bridgeCase {
	ip := netip.MustParseAddr
	a, b, r, s, all, virtual := hostMAC('a'), hostMAC('b'), hostMAC('R'), hostMAC('S'), encap.BroadcastMAC, encap.MAC{0, 0, 0x5e, 0, 1, 7}
	a4, b4, r4, s4, a6, b6 := hostAddr('a'), hostAddr('b'), hostAddr('R'), hostAddr('S'), hostAddr6('a'), hostAddr6('b')
	far, far6, float, float6, gateway := ip("203.0.113.7"), ip("2001:db8::7"), ip("10.10.0.100"), ip("fd00::100"), ip("10.10.0.1")
	udp := func(dst, src encap.MAC, from, to netip.Addr) []byte { return framed(dst, src, udpPacket(from, to, 80)) }
	group := func(src encap.MAC, from netip.Addr, to string) []byte {
		return udp(groupMAC(ip(to)), src, from, ip(to))
	}
	ask := func(src encap.MAC, sender, target netip.Addr) []byte {
		if sender.Is6() {
			return framed(groupMAC(encap.SolicitedNode(target)), src, neighbourPacket(false, src, sender, target))
		}
		return framed(all, src, neighbourPacket(false, src, sender, target))
	}
	answer := func(src encap.MAC, sender, to netip.Addr) []byte {
		return framed(a, src, neighbourPacket(true, src, sender, to))
	}
	const (
		answered = "the switch answers for the addresses that it has given"
		taken    = "no container takes the address or MAC of a neighbour or of the gateway"
		admin    = "only NET_ADMIN lets a container use or route other addresses"
		onlyIP   = "lists and faults could not read other protocols"
	)
	return []bridgeCase{
		{"broadcast", 'a', group(a, a4, "255.255.255.255"), "bRS", "", ""},
		{"mDNS", 'b', group(b, b4, "224.0.0.251"), "aRS", "", ""},
		{"OSPFv3", 'R', group(r, ip6.LinkLocal(r), "ff02::5"), "abS", "", ""},
		{"IPv6 group of a site", 'S', group(s, hostAddr6('S'), "ff05::1:3"), "abR", "", ""},
		{"unicast", 'a', udp(b, a, a4, b4), "b", "", ""},
		{"link-local", 'a', udp(b, a, ip6.LinkLocal(a), ip6.LinkLocal(b)), "b", "", ""},
		{"to a router", 'a', udp(r, a, a4, far), "R", "", ""},
		{"to an IPv6 router", 'a', udp(r, a, a6, far6), "R", "", ""},
		{"from a router", 'R', udp(a, r, far, a4), "a", "", ""},
		{"between routers", 'R', udp(s, r, far6, far6.Next()), "S", "", ""},
		{"to its own MAC", 'R', udp(r, r, r4, far), "", "", ""},
		{"broadcast of a chosen subnet", 'R', udp(all, r, far, ip("203.0.113.255")), "abS", "", ""},
		{"ARP for a free address", 'a', ask(a, a4, float), "bRS", "", ""},
		{"ARP probe", 'b', ask(b, netip.IPv4Unspecified(), float), "aRS", "", ""},
		{"ARP reply", 'R', answer(r, float, a4), "a", "", ""},
		{"solicitation for a free address", 'a', ask(a, a6, float6), "bRS", "", ""},
		{"advertisement", 'R', answer(r, float6, a6), "a", "", ""},
		{"announcement with a virtual MAC", 'R', ask(virtual, float, float), "abS", "", ""},
		{"to the virtual MAC", 'a', udp(virtual, a, a4, float), "R", "", ""},
		{"the virtual MAC moves", 'S', group(virtual, s4, "224.0.0.18"), "abR", "", ""},
		{"to the moved MAC", 'a', udp(virtual, a, a4, float), "S", "", ""},
		{"DHCP discover", 'a', framed(all, a, udpPacket(netip.IPv4Unspecified(), ip("255.255.255.255"), dhcpServerPort)), "bRS", "", ""},
		{"DHCP offer", 'R', framed(a, r, udpPacket(r4, float, dhcpClientPort)), "a", "", ""},

		{"ARP for a neighbour", 'a', ask(a, a4, b4), "bRS", "", answered},
		{"solicitation for a neighbour", 'a', ask(a, a6, b6), "bRS", "", answered},
		{"group without members", 'a', group(a, a4, "239.1.2.3"), "bRS", "", "the switch is an IGMP querier"},
		{"unknown MAC", 'a', udp(encap.MAC{2, 9}, a, a4, far), "bRS", "", "unicast is never flooded"},
		{"to a neighbour by a router", 'a', udp(r, a, a4, b4), "R", "b'", taken},
		{"from a neighbour's address", 'R', udp(a, r, b4, a4), "a", "", taken},
		{"from a neighbour's link-local address", 'R', udp(a, r, ip6.LinkLocal(b), a6), "a", "", taken},
		{"from the gateway's address", 'R', udp(a, r, gateway, a4), "a", "", taken},
		{"announcing a neighbour", 'R', ask(r, b4, b4), "abS", "", taken},
		{"answering for the gateway", 'R', answer(r, gateway, a4), "a", "", taken},
		{"advertising a neighbour", 'R', answer(r, b6, a6), "a", "", taken},
		{"from a neighbour's MAC", 'R', udp(a, s, r4, a4), "a", "a'", taken},
		{"to the stolen MAC", 'a', udp(s, a, a4, far), "R", "S", taken},
		{"from a free address", 'a', udp(b, a, float, b4), "b", "", admin},
		{"announcing a free address", 'a', ask(a, float, float), "bRS", "", admin},
		{"to a router without NET_ADMIN", 'a', udp(b, a, a4, far), "b", "", admin},
		{"VLAN", 'R', slices.Insert(udp(a, r, r4, a4), 12, 0x81, 0, 0, 7), "a", "", onlyIP},
		{"PPPoE", 'R', slices.Replace(udp(all, r, r4, a4), 12, 14, 0x88, 0x63), "abS", "", onlyIP},
	}
}

// TestBridgeLikeLinux gives the same frames to a Linux bridge and to ours.
func TestBridgeLikeLinux(t *testing.T) {
	w := twoNodes(t, 1500, false)
	linux, ours := linuxBridge(w), ourBridge(w, func(byte, *PortConfig) {})
	for _, c := range bridgeCases() {
		if c.reason == "" {
			c.ours = c.linux
		}
		if got := linux.receivers(c.from, c.frame); got != c.linux {
			t.Errorf("%s: on Linux %q get it, want %q", c.name, got, c.linux)
		}
		if got := ours.receivers(c.from, c.frame); got != c.ours {
			t.Errorf("%s: %q get it, want %q", c.name, got, c.ours)
		}
	}
	w.checkLedgers()
}

// Whatever a container with NET_ADMIN and a list of allowed hosts writes, it takes no neighbour's address, reaches the
// outside only as itself, passes no cut, and cannot use another source address on a neighbour's overlay.
func TestRandomFramesOnBridge(t *testing.T) {
	w := twoNodes(t, 1500, false)
	ip, sw := netip.MustParseAddr, w.nodes[0].sw
	hidden, overlay := ip("172.18.0.2"), netip.MustParsePrefix("10.10.0.96/27")
	nat := addGateway(w, hidden)
	b := ourBridge(w, func(name byte, cfg *PortConfig) {
		switch name {
		case 'a':
			cfg.Host.SetProfile(lan.Profile{Overlays: []netip.Prefix{overlay}})
		case 'R':
			cfg.Host.SetProfile(lan.Profile{NetAdmin: true, Allowlist: true})
			cfg.Exit = lan.Exit[*Port]{NAT: nat, IPv4: lan.Hop{Addr: cfg.Addrs[0], Gateway: ip("10.10.0.1")}, IPv6: lan.Hop{Addr: cfg.Addrs[1], Gateway: ip("fd00::1")}}
		}
	})
	from := b.ports['R']
	from.SetDefault()
	cut, err := fault.New(types.Fault{From: "R", To: "b", Cut: true})
	tap, tapErr := sw.AddTap(TapConfig{Snaplen: 200})
	if err := errors.Join(err, tapErr); err != nil {
		t.Fatal(err)
	}
	sw.SetFaults([]*fault.Fault{cut})
	n, arrived := sw.entryOf(from).net, make(map[string]int)
	isAllowed := func(receiver string, src, dst netip.Addr) bool {
		if receiver == "hub" {
			return ip6.BridgeAddr(src) == hidden
		}
		owner := n.fib.At(src).port
		stolen := owner != nil && owner != from || n.isGateway(src) || receiver == "a" && overlay.Contains(src)
		return receiver != "b" && !stolen && !sw.isOutside(src) && !sw.isOutside(dst)
	}
	random, cases := rand.New(rand.NewPCG(75, 2)), bridgeCases()
	for range 100_000 {
		frame := withMeta(cases[random.IntN(len(cases))].frame)
		if dst := random.IntN(4); dst < 2 {
			copy(frame[pkt.MetaLen:], []encap.MAC{n.gatewayMAC, hostMAC('S')}[dst][:])
		}
		for _, other := range []byte{'a', 'b'}[:random.IntN(3)] { // most cases are their frames
			frame = bytes.Replace(frame, hostAddr6(other).AsSlice(), hostAddr6('R').AsSlice(), 1)
			frame = bytes.Replace(frame, hostAddr(other).AsSlice(), []netip.Addr{hostAddr('R'), overlay.Addr()}[random.IntN(2)].AsSlice(), 2)
		}
		writeDamaged(from, frame, random)
		packets, _ := tap.Read()
		for _, p := range packets {
			got := encap.IP{Packet: p.Data}
			if p.Sent || p.Port == "R" || bytes.Equal(p.Data, lan.IGMPQuery()) {
				continue
			}
			if arrived[p.Port]++; !isAllowed(p.Port, got.Src(), got.Dst()) {
				t.Fatalf("%s gets a packet from %s to %s", p.Port, got.Src(), got.Dst())
			}
		}
	}
	if min(arrived["a"], arrived["S"], arrived["hub"]) < 500 {
		t.Errorf("too few packets arrived: %v", arrived)
	}
	w.checkLedgers()
}

// addGateway gives the first node a star network with a hub, and returns a NAT port there.
func addGateway(w *world, hidden netip.Addr) *Port {
	sw, hub := w.nodes[0].sw, hidden.Prev()
	w.network("star", 0, 1500, "172.18.0.0/16")
	_, hubErr := sw.AddStackPort(StackPortConfig{NetworkID: "star", Name: "hub", Hub: true, Deliver: func([]byte, int) {}})
	nat, err := sw.AddNATPort(PortConfig{
		NetworkID: "star", Name: "R", Addrs: []netip.Addr{hidden, ip6.OnBridge(hidden)},
		Exit: lan.Exit[*Port]{IPv4: lan.Hop{Addr: hidden, Gateway: hub}, IPv6: lan.Hop{Addr: ip6.OnBridge(hidden), Gateway: ip6.OnBridge(hub)}},
	})
	if err := errors.Join(hubErr, err); err != nil {
		w.t.Fatal(err)
	}
	return nat
}

func TestBridgeCarriesRouterDiscovery(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.change(func(s *directory.Snapshot) { s.Bridge, s.Peers = true, nil })
		a, router := r.port("a", "fd00::2", PortConfig{}), r.port("router", "fd00::3", PortConfig{Host: r.host(lan.Profile{NetAdmin: true})})
		r.send(router, "icmp6/134 fd00::3 > ff02::1", "icmp6/143 fd00::3 > ff02::16") // an advertisement, and MLD
		r.expect("a: icmp6/134 fd00::3 > ff02::1")
		r.send(a, "ask fd00::2 > fd00::3")
		r.send(router, "ask fd00::3 > fd00::2")
		r.expect("a: answer fd00::3 > fd00::2", "router: answer fd00::2 > fd00::3")
		const flagsAt = encap.EthernetHeaderLen + encap.IPv6HeaderLen + 4
		equal(t, "the router's flag", r.last["a"][flagsAt]>>7, 1)
		equal(t, "the host's flag", r.last["router"][flagsAt]>>7, 0)
	})
}

func TestBridgeLimitsARP(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const ask = "ask 10.0.0.2 > 10.0.0.9"
		r.change(func(s *directory.Snapshot) { s.Bridge = true })
		a := r.port("a", "10.0.0.2", PortConfig{})
		r.port("b", "10.0.0.3", PortConfig{})
		a.account.copyLimits.allow(ipOf("10.0.0.2"), copiesPerSecond)
		r.send(a, ask)
		r.expect("drop multicast_rate 1")
		r.after(time.Second).send(a, ask)
		r.expect("b: " + ask)
	})
}

func TestBridgeForgetsMACsOfClosedPort(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.change(func(s *directory.Snapshot) { s.Bridge = true })
		router, floating := r.port("router", "10.0.0.3", PortConfig{Host: r.host(lan.Profile{NetAdmin: true})}), encap.EndpointMAC(ipOf("10.0.0.9"))
		r.send(router, "ask 10.0.0.9 > 10.0.0.9")
		equal(t, "the MAC in ARP is learned", router.account.learnedMACs.Port(floating) == router, true)
		router.Close()
		equal(t, "it is forgotten", router.account.learnedMACs.Port(floating) == nil, true)
	})
}
