package lab

import (
	"bytes"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// An End is one end of a veth link.
type End struct {
	Host  *Host
	Name  string           // of the interface, such as "eth0"
	Addrs []string         // in CIDR notation, IPv4 or IPv6
	MAC   net.HardwareAddr // nil: selected by the kernel
}

// Veth connects two hosts, or a host with itself, by a veth pair with this MTU.
// Both ends are up and carry frames.
func (l *Lab) Veth(mtu int, a, b End) {
	l.tb.Helper()
	attrs := netlink.NewLinkAttrs()
	attrs.Name, attrs.MTU, attrs.HardwareAddr = a.Name, mtu, a.MAC
	veth := netlink.NewVeth(attrs)
	veth.PeerName, veth.PeerMTU, veth.PeerHardwareAddr = b.Name, uint32(mtu), b.MAC
	veth.PeerNamespace = netlink.NsFd(int(b.Host.ns.Fd()))
	a.Host.add(veth)
	for _, e := range []End{a, b} {
		e.Host.Addr(e.Name, e.Addrs...)
		e.Host.Up(e.Name)
	}
	a.Host.awaitCarrier(a.Name)
	b.Host.awaitCarrier(b.Name)
}

// awaitCarrier waits until the kernel has handled an interface's carrier, which it does
// in the background. Until then the interface drops the frames that it should send.
func (h *Host) awaitCarrier(dev string) {
	h.tb.Helper()
	for began := time.Now(); h.link(dev).Attrs().OperState != netlink.OperUp; time.Sleep(time.Millisecond) {
		if time.Since(began) > time.Minute {
			h.tb.Fatalf("lab: %s: %s has no carrier", h.name, dev)
		}
	}
}

// VXLAN configures a kernel VXLAN device. The comments give the meaning of zero
// values.
type VXLAN struct {
	Name     string
	VNI      uint32
	Local    netip.Addr // underlay source address of frames
	Remote   netip.Addr // destination of frames without an FDB entry; zero: they are dropped
	Port     int        // UDP destination port; 0: 4789
	MTU      int        // 0: the underlay's MTU minus the overhead
	MAC      net.HardwareAddr
	Addrs    []string // inner addresses in CIDR notation
	Learning bool     // learn FDB entries from received frames
}

// VXLAN creates a kernel VXLAN device and brings it up.
func (h *Host) VXLAN(v VXLAN) {
	h.tb.Helper()
	attrs := netlink.NewLinkAttrs()
	attrs.Name, attrs.MTU, attrs.HardwareAddr = v.Name, v.MTU, v.MAC
	if v.Port == 0 {
		v.Port = 4789
	}
	dev := &netlink.Vxlan{
		LinkAttrs: attrs,
		VxlanId:   int(v.VNI),
		SrcAddr:   v.Local.AsSlice(),
		Group:     v.Remote.AsSlice(),
		Port:      v.Port,
		Learning:  v.Learning,
	}
	h.add(dev)
	h.Addr(v.Name, v.Addrs...)
	h.Up(v.Name)
}

// Bridge creates a bridge with the given interfaces as ports and brings it up.
func (h *Host) Bridge(name string, ports ...string) {
	h.tb.Helper()
	attrs := netlink.NewLinkAttrs()
	attrs.Name = name
	h.add(&netlink.Bridge{LinkAttrs: attrs})
	h.AddPorts(name, ports...)
	h.Up(name)
}

// AddPorts makes interfaces ports of a bridge. They leave their former bridge.
func (h *Host) AddPorts(bridge string, ports ...string) {
	h.tb.Helper()
	for _, p := range ports {
		h.must("add "+p+" to "+bridge, h.nl.LinkSetMaster(h.link(p), h.link(bridge)))
	}
}

// Addr adds addresses in CIDR notation to the interface. IPv6 addresses can be used
// at once, because duplicate address detection is disabled.
func (h *Host) Addr(dev string, addrs ...string) {
	h.tb.Helper()
	link := h.link(dev)
	for _, s := range addrs {
		addr, err := netlink.ParseAddr(s)
		h.must("address "+s, err)
		addr.Flags = unix.IFA_F_NODAD
		h.must("add "+s+" to "+dev, h.nl.AddrAdd(link, addr))
	}
}

// Up brings interfaces up.
func (h *Host) Up(devs ...string) {
	h.tb.Helper()
	for _, dev := range devs {
		h.must("set "+dev+" up", h.nl.LinkSetUp(h.link(dev)))
	}
}

// Down brings interfaces down.
func (h *Host) Down(devs ...string) {
	h.tb.Helper()
	for _, dev := range devs {
		h.must("set "+dev+" down", h.nl.LinkSetDown(h.link(dev)))
	}
}

// Route adds a route to the prefix dst through the interface. via is the gateway;
// the zero Addr means none.
func (h *Host) Route(dst, dev string, via netip.Addr) {
	h.tb.Helper()
	_, ipnet, err := net.ParseCIDR(dst)
	h.must("route "+dst, err)
	h.must("route "+dst, h.nl.RouteReplace(&netlink.Route{
		LinkIndex: h.link(dev).Attrs().Index, Dst: ipnet, Gw: via.AsSlice(),
	}))
}

// Neigh adds a permanent ARP or ND entry with the MAC address of ip.
func (h *Host) Neigh(dev string, ip netip.Addr, mac net.HardwareAddr) {
	h.tb.Helper()
	h.must("neighbour "+ip.String(), h.nl.NeighSet(&netlink.Neigh{
		LinkIndex: h.link(dev).Attrs().Index, State: netlink.NUD_PERMANENT,
		IP: ip.AsSlice(), HardwareAddr: mac,
	}))
}

// FDB adds a permanent entry to a VXLAN device's forwarding table: frames to mac
// are sent to vtep. Frames to the all-zero MAC address, which stands for broadcast
// and unknown addresses, are sent to every vtep added for it.
func (h *Host) FDB(dev string, mac net.HardwareAddr, vtep netip.Addr) {
	h.tb.Helper()
	set := h.nl.NeighSet
	if bytes.Equal(mac, make([]byte, len(mac))) {
		set = h.nl.NeighAppend // only these can have several destinations
	}
	h.must("FDB entry "+mac.String(), set(&netlink.Neigh{
		LinkIndex: h.link(dev).Attrs().Index, Family: unix.AF_BRIDGE,
		Flags: netlink.NTF_SELF, State: netlink.NUD_PERMANENT | netlink.NUD_NOARP,
		IP: vtep.AsSlice(), HardwareAddr: mac,
	}))
}

// MAC returns the interface's Ethernet address.
func (h *Host) MAC(dev string) net.HardwareAddr {
	h.tb.Helper()
	return h.link(dev).Attrs().HardwareAddr
}

// Stats returns the interface's counters.
func (h *Host) Stats(dev string) netlink.LinkStatistics {
	h.tb.Helper()
	return *h.link(dev).Attrs().Statistics
}

func (h *Host) add(link netlink.Link) {
	h.tb.Helper()
	h.must("add "+link.Type()+" "+link.Attrs().Name, h.nl.LinkAdd(link))
}

func (h *Host) link(name string) netlink.Link {
	h.tb.Helper()
	link, err := h.nl.LinkByName(name)
	h.must("interface "+name, err)
	return link
}

func (h *Host) must(doing string, err error) {
	h.tb.Helper()
	if err != nil {
		h.tb.Fatalf("lab: %s: %s: %v", h.name, strings.TrimSpace(doing), err)
	}
}

// Flush removes the IPv4 addresses of a device, and with them its routes.
func (h *Host) Flush(dev string) {
	h.tb.Helper()
	link := h.link(dev)
	addrs, err := h.nl.AddrList(link, unix.AF_INET)
	h.must("addresses of "+dev, err)
	for i := range addrs {
		h.must("remove an address of "+dev, h.nl.AddrDel(link, &addrs[i]))
	}
}
