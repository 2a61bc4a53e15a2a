package netdev

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
)

// neighbourSysctls adapt ARP and neighbour discovery to the switch, which answers them.
func neighbourSysctls(in *model.Interface) map[string]string {
	// Ask for 3 s as usual, but more often: the switch may learn an address just after the program has.
	set := map[string]string{"retrans_time_ms": "100", "mcast_solicit": "30"}
	// While the node restarts, the probe of a known neighbour must not end in "no route to host".
	if in.Bridge {
		set["mcast_resolicit"] = "300" // for 30 s
	} else {
		set["base_reachable_time_ms"] = "86400000" // no probes, because addresses do not move
	}
	return set
}

// prepareEthernet sets up ARP for a device that is still down. It does nothing for a TUN device.
func prepareEthernet(in *model.Interface, link netlink.Link, sys string) error {
	if !in.Ethernet {
		return nil
	}
	// The defaults work too, so /proc/sys may be read-only or lack these files.
	for _, family := range []string{"ipv4", "ipv6"} {
		for name, value := range neighbourSysctls(in) {
			_ = os.WriteFile(filepath.Join(sys, "net", family, "neigh", in.Name, name), []byte(value), 0)
		}
	}
	_ = os.WriteFile(filepath.Join(sys, "net/ipv4/conf", in.Name, "arp_notify"), []byte("1"), 0) // tells the switch a new MAC
	if !in.Veth {
		return nil
	}
	if err := netlink.LinkSetARPOn(link); err != nil {
		return fmt.Errorf("turn ARP on: %w", err)
	}
	return nil
}

// setOperational makes the state of a TAP device "up" instead of "unknown". Some programs skip other interfaces.
func setOperational(link netlink.Link) error {
	device := nl.NewIfInfomsg(unix.AF_UNSPEC)
	device.Index = int32(link.Attrs().Index)
	req := nl.NewNetlinkRequest(unix.RTM_SETLINK, unix.NLM_F_ACK)
	req.AddData(device)
	req.AddData(nl.NewRtAttr(unix.IFLA_OPERSTATE, []byte{netlink.OperUp}))
	_, err := req.Execute(unix.NETLINK_ROUTE, 0)
	return err
}

// groupRanges are the destinations that would otherwise take the default route, to the gateway bridge.
var groupRanges = []netip.Prefix{netip.MustParsePrefix("224.0.0.0/4"), netip.MustParsePrefix("255.255.255.255/32")}

// addMulticastRoutes lets programs send and join without naming an interface. Of several interfaces the oldest is used.
func addMulticastRoutes(in *model.Interface, link netlink.Link) error {
	if !in.Multicast {
		return nil
	}
	for _, p := range groupRanges {
		r := &netlink.Route{LinkIndex: link.Attrs().Index, Scope: netlink.SCOPE_LINK, Dst: ipNet(p)}
		if err := netlink.RouteAppend(r); err != nil && !errors.Is(err, fs.ErrExist) {
			return fmt.Errorf("add route %s: %w", p, err)
		}
	}
	return nil
}
