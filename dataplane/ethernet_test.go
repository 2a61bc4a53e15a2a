package dataplane

import (
	"bytes"
	"math/rand/v2"
	"net/netip"
	"os"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/dataplane/tun"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/firewall"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// announce gives an address of network "net" to a node.
func (n *node) announce(addr netip.Addr) {
	n.w.publish("net", func(s *directory.Snapshot) {
		s.Endpoints = s.Endpoints.With(addr, &directory.Endpoint{Name: addr.String(), Addr: addr, MAC: encap.EndpointMAC(addr), VTEP: n.addr})
	})
}

// container is sandbox with a TAP device, on network "net".
func (n *node) container(name, prefix string) *sandbox {
	t := n.w.t
	t.Helper()
	sb := &sandbox{host: n.w.Host(name), node: n, addr: netip.MustParsePrefix(prefix).Addr()}
	err := sb.host.Do(func() (err error) {
		sb.files, err = tun.CreateTAP("eth0", encap.EndpointMAC(sb.addr), n.w.snaps["net"].MTU, 2)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = sb.files[0].Close(), sb.files[1].Close() })
	sb.host.Addr("eth0", prefix)
	sb.host.Up("eth0")
	n.announce(sb.addr)
	sb.open("net")
	return sb
}

// writeFrames sends frames with their metadata from a packet socket, as a container with NET_RAW can.
func (sb *sandbox) writeFrames(frames ...[]byte) {
	sb.node.w.t.Helper()
	link, err := sb.host.Netlink().LinkByName("eth0")
	if err == nil {
		err = sb.host.Do(func() error {
			fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
			if err != nil {
				return err
			}
			defer unix.Close(fd)
			err = unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_VNET_HDR, 1)
			for i := 0; i < len(frames) && err == nil; i++ {
				err = os.NewSyscallError("sendto", unix.Sendto(fd, frames[i], 0, &unix.SockaddrLinklayer{Ifindex: link.Attrs().Index}))
			}
			return err
		})
	}
	if err != nil {
		sb.node.w.t.Fatal(err)
	}
}

func rawFrame(m pkt.Meta, etherType uint16, payload []byte) []byte {
	b := make([]byte, ether.HeaderLen)
	m.Put(b)
	encap.PutEthernet(b[pkt.MetaLen:], encap.BroadcastMAC, encap.MAC{2, 1}, etherType)
	return append(b, payload...)
}

// rawPacket returns a frame with 60 bytes of TCP, UDP or ICMP.
func rawPacket(m pkt.Meta, src, dst netip.Addr, protocol uint8) []byte {
	const length = 60
	b := make([]byte, encap.IPv6HeaderLen+length)
	etherType := encap.EtherTypeIPv6
	if src.Is4() {
		b, etherType = encap.PutIPv4(b, src, dst, protocol, length), encap.EtherTypeIPv4
	} else {
		b = encap.PutIPv6(b, src, dst, protocol, 64, length)
	}
	copy(b[len(b)-length:], []byte{8, 0, 0, 80, 0, length, 0, 0, 0, 0, 0, 0, 0x50, 2})
	return rawFrame(m, etherType, b)
}

func rawARP(sender, target netip.Addr) []byte {
	b := make([]byte, encap.ARPLen)
	encap.PutARPRequest(b, encap.MAC{2, 1}, sender, target)
	return rawFrame(pkt.Meta{}, encap.EtherTypeARP, b)
}

// Ethernet ports reach each other and TUN devices, by ARP and by neighbour discovery. Forged frames change nothing.
func TestEthernetPorts(t *testing.T) {
	w := twoNodes(t, 1500, false)
	w.network("net", 4097, 1450, "10.10.0.0/24", "fd00:10::/64")
	a, b := w.nodes[0], w.nodes[1]
	client, near, far := a.container("client", "10.10.0.2/24"), a.container("near", "10.10.0.3/24"), b.container("far", "10.10.0.4/24")
	command := b.sandbox("command", "net", "10.10.0.5/24")
	for _, to := range []*sandbox{near, far, command} {
		client.ping(to, lab.Ping{})
	}
	a.container("client6", "fd00:10::2/64").ping(b.container("far6", "fd00:10::3/64"), lab.Ping{})

	client.writeFrames(
		rawARP(far.addr, far.addr), rawARP(far.addr, near.addr), rawARP(client.addr, netip.MustParseAddr("10.10.0.99")),
		rawPacket(pkt.Meta{}, far.addr, near.addr, encap.ProtocolUDP),
		rawFrame(pkt.Meta{}, 0x8100, append([]byte{0, 7, 8, 0}, make([]byte, 40)...)),
		rawFrame(pkt.Meta{}, 0x88cc, make([]byte, 40)), rawFrame(pkt.Meta{}, encap.EtherTypeARP, make([]byte, 5)),
	)
	for _, why := range []Drop{DropNoEndpoint, DropSpoofed, DropVLAN, DropEtherType, DropMalformed} {
		a.waitDrops(why, 1)
	}
	near.ping(far, lab.Ping{})
	if got := *near.port.deviceMAC.Load(); got != encap.EndpointMAC(near.addr) {
		t.Errorf("another port has changed the MAC of near to %s", got)
	}

	// A new MAC holds, also for the next port of the device.
	link, err := far.host.Netlink().LinkByName("eth0")
	if err == nil {
		err = far.host.Netlink().LinkSetHardwareAddr(link, []byte{2, 0, 0, 0, 0, 7})
	}
	if err != nil {
		t.Fatal(err)
	}
	far.ping(near, lab.Ping{})
	far.port.Close()
	far.open("net")
	near.ping(far, lab.Ping{})

	// Neighbour caches still have the old MAC of an address that is used again.
	far.port.Close()
	near.ping(a.container("next", "10.10.0.4/24"), lab.Ping{})
	w.checkLedgers()
}

type allowAll struct{}

func (allowAll) Decide(firewall.Query) firewall.Verdict { return firewall.Allow }
func (allowAll) Connections() []firewall.Flow           { return nil }

// Damaged frames, also those that no kernel would pass on, are accounted for, and arrive with no source but their port's.
func TestRandomFrames(t *testing.T) {
	w := twoNodes(t, 1500, false)
	w.network("net", 4097, 1450, "10.10.0.0/24")
	w.publish("net", func(s *directory.Snapshot) { s.Multicast = true })
	a := w.nodes[0]
	from, near := a.container("from", "10.10.0.2/24"), a.container("near", "10.10.0.3/24")
	a.sw.SetRules("net", from.addr, allowAll{})
	a.sw.SetRules("net", near.addr, allowAll{})
	targets := []netip.Addr{near.addr, netip.MustParseAddr("224.0.0.22"), netip.MustParseAddr("10.10.0.255")}
	var arrived atomic.Int64
	for i, n := range w.nodes {
		addr := netip.AddrFrom4([4]byte{10, 10, 0, byte(10 + i)})
		n.announce(addr)
		_, err := n.sw.AddStackPort(StackPortConfig{
			NetworkID: "net", Name: "witness", MAC: encap.EndpointMAC(addr), Addrs: []netip.Addr{addr},
			Deliver: func(frame []byte, _ int) {
				arrived.Add(1)
				if ip, err := encap.ParseIP(frame[pkt.MetaLen:]); err != nil || ip.Src() != from.addr && ip.Src() != near.addr && !ip.Src().IsUnspecified() {
					t.Errorf("arrived: % x (%v)", frame, err)
				}
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		targets = append(targets, addr)
	}

	ula := netip.MustParseAddr("fd00::2")
	ns := make([]byte, encap.NDLen)
	encap.PutNS(ns, encap.MAC{2, 1}, ula, ula.Next())
	seeds := [][]byte{rawARP(from.addr, near.addr), rawFrame(pkt.Meta{}, encap.EtherTypeIPv6, ns), rawPacket(pkt.Meta{}, ula, ula.Next(), encap.ProtocolUDP)}
	const transport, igmp = encap.EthernetHeaderLen + encap.IPv4HeaderLen, 2
	for _, to := range targets {
		seeds = append(seeds,
			rawPacket(pkt.Meta{}, from.addr, to, encap.ProtocolICMP), rawPacket(pkt.Meta{}, from.addr, to, igmp),
			rawPacket(pkt.Meta{Flags: pkt.NeedsChecksum, CsumStart: transport, CsumOffset: 6}, from.addr, to, encap.ProtocolUDP),
			rawPacket(pkt.Meta{Flags: pkt.NeedsChecksum, CsumStart: encap.EthernetHeaderLen, CsumOffset: 14}, from.addr, to, encap.ProtocolUDP),
			rawPacket(pkt.Meta{Flags: pkt.NeedsChecksum, CsumStart: transport, CsumOffset: 16, GSO: pkt.GSOTCPv4, GSOSize: 16}, from.addr, to, encap.ProtocolTCP))
	}
	random := rand.New(rand.NewPCG(68, 2))
	for range 50_000 {
		frame := bytes.Clone(seeds[random.IntN(len(seeds))])
		writeDamaged(from.port, frame, random)
	}
	if arrived.Load() < 1000 {
		t.Errorf("only %d packets arrived", arrived.Load())
	}
	from.ping(near, lab.Ping{})
	w.checkLedgers()
}

// writeDamaged changes up to three bytes of a frame, may cut it short, and forwards it as if a port had sent it.
func writeDamaged(from *Port, frame []byte, random *rand.Rand) {
	for range random.IntN(4) {
		frame[random.IntN(min(len(frame), 64))] = byte(random.Uint32() >> random.IntN(32))
	}
	if random.IntN(8) == 0 {
		frame = frame[:random.IntN(len(frame))]
	}
	f := from.sw.injectors[0]
	f.mu.Lock()
	f.epoch.enter()
	e := from.sw.entryOf(from)
	if super, macs := f.unframe(e, frame); super != nil {
		f.forward(e, super, macs)
	}
	f.flush()
	f.epoch.leave()
	f.mu.Unlock()
}

func TestMACsAtDevices(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		hub := r.star()
		g := r.port("g", "172.18.0.5", PortConfig{NetworkID: "star"})
		r.send(hub, "udp 203.0.113.7:53 > 172.18.0.5:1000")
		r.collect()
		equal(t, "MACs from outside", r.macsAt("g"), ether.Addrs{Dst: g.cfg.MAC, Src: hub.cfg.MAC})

		a := r.port("a", "10.0.0.2", PortConfig{Addrs: []netip.Addr{ipOf("fd00::2")}})
		for i, addr := range a.cfg.Addrs {
			changed := encap.MAC{2, 0, 0, 0, 0, byte(i)}
			r.sendSuper(a, withMeta(neighbourPacket(false, changed, addr, addr)))
			r.receive("n2", udpIn)
			r.expect("a: " + udpIn)
			equal(t, "MACs after a change", r.macsAt("a"), ether.Addrs{Dst: changed, Src: encap.EndpointMAC(ipOf("10.0.0.20"))})
		}
	})
}
