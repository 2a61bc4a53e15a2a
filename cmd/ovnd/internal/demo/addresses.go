package demo

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/localswarm"
)

// names are the node names of the walk-through; the first node is the manager.
var names = [3]string{"localhost", "hsp1", "hsp2"}

// usualPort is the published port of the walk-through.
const usualPort = 8080

// image is the image of the demo's services. It is built in, so that the demo does not
// depend on the configuration of a web server on this machine.
const image = "ovnd/whoami"

// chooseAddresses chooses an address for each node at which its ports are free, and a port
// to publish that is free at all of them.
func (w *walk) chooseAddresses() error {
	addrs, err := localswarm.DefaultPorts.Addrs(netip.MustParseAddr("127.0.0.2"), len(names))
	if err != nil {
		return fmt.Errorf("demo: %w", err)
	}
	for i, addr := range addrs {
		w.machines = append(w.machines, w.newMachine(names[i], addr))
	}
	return w.choosePort()
}

// portsTaken reports whether a program listens on the nodes' ports on all
// addresses, as a Docker node does, so that no demo can run beside it.
func portsTaken() bool {
	for _, a := range []string{"127.0.0.2", "127.0.0.3", "127.0.0.4", "127.77.0.5"} {
		if localswarm.DefaultPorts.FreeOn(netip.MustParseAddr(a)) {
			return false
		}
	}
	return true
}

func (w *walk) choosePort() error {
	for port := uint16(usualPort); port < usualPort+100; port++ {
		free := true
		for _, m := range w.machines {
			free = free && localswarm.TCPFree(m.Addr.Addr(), port)
		}
		if free {
			w.port = port
			return nil
		}
	}
	return errors.New("demo: no port from 8080 to 8179 is free to publish")
}

// demoSubnets returns the candidates for the demo's network: the walk-through's
// 10.10.0.0/16 first, then others from the private ranges of RFC 1918.
func demoSubnets() []netip.Prefix {
	var all []netip.Prefix
	for second := byte(10); second < 250; second += 10 {
		all = append(all, netip.PrefixFrom(netip.AddrFrom4([4]byte{10, second, 0, 0}), 16))
	}
	all = append(all, netip.MustParsePrefix("172.30.0.0/16"))
	for third := byte(10); third < 250; third += 10 {
		all = append(all, netip.PrefixFrom(netip.AddrFrom4([4]byte{192, 168, third, 0}), 24))
	}
	return all
}

// chooseSubnet returns the first candidate that overlaps neither ingress nor a route of
// this machine. If a VPN routes every private range, it ignores the routes: the nodes
// communicate over loopback, and only the demo's tasks see the network.
func chooseSubnet(ingress netip.Prefix, routes []netip.Prefix) netip.Prefix {
	candidates := slices.DeleteFunc(demoSubnets(), ingress.Overlaps)
	for _, p := range candidates {
		if !slices.ContainsFunc(routes, p.Overlaps) {
			return p
		}
	}
	return candidates[0]
}

// hostAddr returns an address of this machine that is neither loopback nor in an
// overlay subnet. For tasks it is an address outside the networks.
func hostAddr(overlays []netip.Prefix) (netip.Addr, bool) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return netip.Addr{}, false
	}
	for _, i := range interfaces {
		addrs, err := i.Addrs()
		if err != nil || i.Flags&net.FlagUp == 0 {
			continue
		}
		for _, a := range addrs {
			p, err := netip.ParsePrefix(a.String())
			if err != nil || !p.Addr().Is4() || !p.Addr().IsGlobalUnicast() {
				continue
			}
			if !slices.ContainsFunc(overlays, func(o netip.Prefix) bool { return o.Contains(p.Addr()) }) {
				return p.Addr(), true
			}
		}
	}
	return netip.Addr{}, false
}
