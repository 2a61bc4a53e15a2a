package e2e

import (
	"cmp"
	"maps"
	"net/netip"
	"net/rpc"
	"slices"
	"strings"

	"github.com/ovnd/ovnd/internal/packet/ip6"
)

// This file has the table of who may reach whom in TestOpenConnections.

// A heldNetwork is a network that containers join and leave.
type heldNetwork struct {
	options          string
	subnet4, subnet6 string
	leadsOut         bool // by its own gateway
}

// The services are on "overlay", whose containers lead out by a device on the gateway bridge.
var heldNetworks = map[string]heldNetwork{
	"first":    {"-d bridge", "172.28.1.0/24", "", true},
	"second":   {"-d bridge", "172.28.2.0/24", "", true},
	"six":      {"-d bridge --ipv6 --subnet fd00:3::/64", "172.28.3.0/24", "fd00:3::/64", true},
	"internal": {"-d bridge --internal --ipv6 --subnet fd00:4::/64", "172.28.4.0/24", "fd00:4::/64", false},
	"overlay":  {"--attachable", "10.10.0.0/24", "", false},
	"routed":   {"--attachable --opt ovnd.default-route=true", "10.20.0.0/24", "", true},
}

// networkOf returns the name of the network with an address or its ULA, or "".
func networkOf(a netip.Addr) string {
	for name, nw := range heldNetworks {
		for _, subnet := range []string{nw.subnet4, nw.subnet6} {
			if p, _ := netip.ParsePrefix(subnet); p.Contains(ip6.BridgeAddr(a)) {
				return name
			}
		}
	}
	return ""
}

// A party runs a Holder: a container, a service's task, the node's machine, or the host outside.
type party struct {
	name      string
	published int            // its port on the machine
	vip       string         // of a service
	networks  map[string]int // with their priorities; nil for a host
	exit      string         // the network by which it shall reach the outside; empty: none
	calls     *rpc.Client
	state     HolderState
}

func (p *party) isOn(network string) bool { _, ok := p.networks[network]; return ok }

// chooseExit gives a party that has no default route the one of Docker.
func (p *party) chooseExit() {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(p.networks)), func(name string) bool { return !heldNetworks[name].leadsOut })
	switch p.exit = ""; {
	case len(names) > 0:
		p.exit = slices.MinFunc(names, func(a, b string) int {
			return cmp.Or(p.networks[b]-p.networks[a], len(heldNetworks[b].subnet6)-len(heldNetworks[a].subnet6))
		})
	case p.isOn("overlay"):
		p.exit = "overlay"
	}
}

func (p *party) connect(network string, priority int) {
	p.networks[network] = priority
	if p.exit == "" || heldNetworks[network].leadsOut && priority > p.networks[p.exit] {
		p.chooseExit()
	}
}

func (p *party) disconnect(network string) {
	if delete(p.networks, network); p.exit == network {
		p.chooseExit()
	}
}

// An attempt is a row of the table.
type attempt struct {
	kind           string
	client, server *party
	to             string
	allowed        bool
}

func (w attempt) String() string {
	return w.client.name + " to " + w.server.name + " at " + w.to + " (" + w.kind + ")"
}

// endsWithNode reports whether the node's process holds the way's connections.
func (w attempt) endsWithNode() bool { return w.kind != "neighbour" && w.kind != "direct VIP" }

// ways returns the table.
func (c *changes) ways() (list []attempt) {
	for _, p := range c.tasks {
		out := p.exit != ""
		list = append(list,
			attempt{"outside", p, c.outside, hostPort(outside4, holderPort), out},
			attempt{"outside", p, c.outside, hostPort(outside6, holderPort), out && c.ipv6})
		list = append(list, c.waysToGateways(p)...)
		for _, other := range c.tasks {
			if other != p {
				list = append(list, c.waysBetween(p, other)...)
			}
		}
		if out {
			list = append(list,
				attempt{"published", c.outside, p, hostPort(machine4, p.published), true},
				attempt{"published", c.outside, p, hostPort(machine6, p.published), true},
				attempt{"published", c.machine, p, hostPort("127.0.0.1", p.published), true},
				attempt{"published", c.machine, p, hostPort("::1", p.published), true})
		}
	}
	return list
}

func (c *changes) waysToGateways(p *party) (list []attempt) {
	add := func(a netip.Addr, allowed bool) {
		list = append(list, attempt{"gateway", p, c.machine, hostPort(a.String(), holderPort), allowed})
	}
	for _, name := range slices.Sorted(maps.Keys(heldNetworks)) {
		nw := heldNetworks[name]
		gateway := netip.MustParsePrefix(nw.subnet4).Addr().Next()
		if nw.leadsOut || !p.isOn(name) { // the others take seconds to fail
			isBridge := nw.leadsOut && strings.HasPrefix(nw.options, "-d bridge") // its gateway is the machine for all
			add(gateway, p.isOn(name) || isBridge && p.exit != "")
		}
		if nw.leadsOut && nw.subnet6 != "" {
			add(netip.MustParsePrefix(nw.subnet6).Addr().Next(), p.isOn(name))
		} else if nw.leadsOut {
			add(ip6.OnBridge(gateway), p.exit == name && c.ipv6)
		}
	}
	if p.exit == "overlay" {
		add(netip.MustParseAddr("172.18.0.1"), true)
	}
	return list
}

func (c *changes) waysBetween(p, other *party) (list []attempt) {
	for _, a := range slices.SortedFunc(maps.Keys(other.state.Devices), netip.Addr.Compare) {
		name := networkOf(a)
		if !a.IsGlobalUnicast() || p.vip != "" && name == "" || name == "routed" && a.Is6() {
			continue // services share the ingress network, and a ULA on an overlay leads only outside
		}
		allowed := p.isOn(name) && (!ip6.IsOnBridge(a) || p.exit == name)
		list = append(list, attempt{"neighbour", p, other, hostPort(a.String(), holderPort), allowed})
	}
	if other.vip != "" {
		list = append(list, attempt{other.name + " VIP", p, other, hostPort(other.vip, holderPort), p.isOn("overlay")})
	}
	if other.exit != "" {
		list = append(list, attempt{"hairpin", p, other, hostPort(machine4, other.published), p.exit != ""})
	}
	return list
}
