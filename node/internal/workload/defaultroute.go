package workload

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/dataplane/lan"
	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/packet/ip6"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

/* A task's default route

All traffic from a task to the outside passes NAT at the task's port on the gateway bridge. But as under Docker, a task
does not always see that bridge. Some networks lead out through their own gateway: bridges, and overlays with the option
ovnd.default-route. A task on such a network has a hidden interface on the gateway bridge, with addresses and a NAT port
but no device. The switch passes outbound packets from the network's port to that NAT port (exitOf). For a task
without taskNetwork.directRoute, no network leads out.

	the task's networks              on the gateway bridge   the default route is on
	all are internal                 nothing                 no interface
	none leads out                   a device                that device
	one or more lead out             a hidden interface      one of these networks: the exit
	one that leads out came later    both                    still the device, until interfaceList.exit returns an exit

At most one interface has the default route. The other interfaces that lead out are on standby. Choosing afresh after
each `network connect` would break open connections, so at equal priority the route stays where it is.

assignRoutes only records the decision. For a running task, fitBridge adds and removes the interfaces on the
gateway bridge, and moveDefaultRoute changes the routes in the sandbox. */

// minMTU6 is the lowest MTU with which a device has IPv6 (RFC 8200 §5).
const minMTU6 = 1280

// leadsOut reports whether a network's own gateway leads to the outside.
func leadsOut(n *model.Network) bool {
	asked, _ := strconv.ParseBool(n.Options[directory.OptionDefaultRoute]) // checked at its creation
	return !n.Internal && (asked || overlay.IsLocalNetwork(n.ID))
}

// withGateways returns a new interface of a task with directRoute. It is on standby until assignRoutes.
func withGateways(in sandbox.Interface, n *model.Network) sandbox.Interface {
	in.Bridge = overlay.IsLocalNetwork(n.ID)
	if !leadsOut(n) {
		return in
	}
	in.LeadsOut, in.Standby, in.Gateway = true, true, n.Subnets[0].Gateway
	if len(n.Subnets) > 1 {
		in.Gateway6 = n.Subnets[1].Gateway
	}
	return in
}

// exit returns the interface that shall have the default route, or nil if none leads out or the device on the gateway
// bridge keeps that route. The order is Docker's: by --gw-priority, then networks with IPv6, then by name. But open
// connections depend on the route, so it moves only for a higher priority.
func (l interfaceList) exit() *networkInterface {
	exits := slices.DeleteFunc(slices.Clone(l), func(in *networkInterface) bool { return !in.LeadsOut })
	if len(exits) == 0 {
		return nil
	}
	active := slices.DeleteFunc(slices.Clone(exits), func(in *networkInterface) bool { return in.Standby })
	best := slices.MinFunc(exits, func(a, b *networkInterface) int {
		return cmp.Or(
			cmp.Compare(b.attachment.GwPriority, a.attachment.GwPriority),
			cmp.Compare(slices.Index(active, b), slices.Index(active, a)), // the present exit first
			cmp.Compare(len(b.attachment.Addrs), len(a.attachment.Addrs)),
			cmp.Compare(a.NetworkName, b.NetworkName))
	})
	// The device stands for the networks that reach the outside only through it, and has their priority. It loses the
	// route anyway if its subnet overlaps that of a network that leads out.
	device := l.onBridge(false)
	usesDevice := func(in *networkInterface) bool {
		return !in.LeadsOut && !in.attachment.Network.Internal && in.attachment.GwPriority >= best.attachment.GwPriority
	}
	shadowsDevice := func(in *networkInterface) bool { return in.Addrs[0].Overlaps(device.Addrs[0]) }
	if device != nil && slices.ContainsFunc(l.own(), usesDevice) && !slices.ContainsFunc(exits, shadowsDevice) {
		return nil
	}
	return best
}

// leadsOut reports whether one of the networks leads out itself.
func (l interfaceList) leadsOut() bool {
	return slices.ContainsFunc(l, func(in *networkInterface) bool { return in.LeadsOut })
}

// omitMulticastRoutes lets multicast take the default route if that is on a bridge, as under Docker.
func (l interfaceList) omitMulticastRoutes() {
	if exit := l.exit(); exit != nil && exit.Bridge {
		for _, in := range l {
			in.Multicast = in.Multicast && !in.Bridge
		}
	}
}

// hops returns the addresses of an interface and of its gateway. Without an IPv6 subnet it has ULAs.
func (in *networkInterface) hops() (ipv4, ipv6 lan.Hop) {
	ipv4 = lan.Hop{Addr: in.addr(), Gateway: in.Gateway}
	if in.Gateway6.IsValid() {
		return ipv4, lan.Hop{Addr: in.Addrs[1].Addr(), Gateway: in.Gateway6}
	}
	return ipv4, lan.Hop{Addr: ip6.OnBridge(in.addr()), Gateway: ip6.OnBridge(in.Gateway)}
}

// exitOf returns [dataplane.PortConfig.Exit] for an interface.
func (l interfaceList) exitOf(in *networkInterface) (exit lan.Exit[*dataplane.Port]) {
	if in.LeadsOut || in.hidden {
		exit.IPv4, exit.IPv6 = in.hops()
	}
	if bridge := l.onBridge(true); in.LeadsOut && bridge != nil {
		exit.NAT = bridge.switchPort
	}
	return exit
}

// assignRoutes decides which interface has the default route, and gives it the IPv6 that it shall have now. It
// changes no device.
func (n *taskNetwork) assignRoutes() {
	bridge, exit := n.interfaces.bridge(), n.interfaces.exit()
	if bridge == nil {
		return
	}
	device := cmp.Or(exit, bridge)
	allowed := n.allowsIPv6(device.Name) && device.MTU >= minMTU6
	routes, hasIPv6 := []netip.Prefix(nil), false
	if allowed {
		routes, hasIPv6 = netmon.Routes6()
	}
	for _, in := range n.interfaces {
		in.Standby = in.LeadsOut && in != exit
		if !in.Gateway.IsValid() {
			continue
		}
		in.Routes6 = nil
		if in.Gateway6.IsValid() {
			if allowed && !in.Standby { // whatever the machine has, as under Docker
				in.Routes6 = []netip.Prefix{netip.PrefixFrom(netip.IPv6Unspecified(), 0)}
			}
			continue
		}
		in.Addrs = in.Addrs[:1:1]
		if hasIPv6 && !in.Standby {
			in.Addrs, in.Routes6 = append(in.Addrs, ip6.PrefixOnBridge(in.Addrs[0])), routes
		}
	}
}

// addBridge adds an interface on the gateway bridge.
func (n *taskNetwork) addBridge() (*networkInterface, error) {
	device, err := n.claims.takeBridge(n.membership, n.interfaces.nextDevice())
	if err != nil {
		return nil, err
	}
	in := n.addDevice(nil, device)
	if n.interfaces.leadsOut() {
		in.hidden, in.Name = true, ""
	}
	n.assignRoutes()
	return in, nil
}

// fitBridge gives a running task the interfaces on the gateway bridge that its networks need now.
func (t *Task) fitBridge() error {
	t.mu.Lock()
	outdated := t.net.interfaces.onBridge(true)
	if t.net.interfaces.leadsOut() {
		outdated = nil
	}
	if !t.net.reachesOutside() || t.net.interfaces.exit() != nil {
		outdated = cmp.Or(t.net.interfaces.onBridge(false), outdated)
	}
	t.mu.Unlock()
	if outdated != nil {
		if err := t.removeInterface(outdated); err != nil {
			return err
		}
		return t.fitBridge()
	}
	in, err := t.addMissingBridge()
	if in == nil {
		return err
	}
	return t.plug(in)
}

func (t *Task) addMissingBridge() (*networkInterface, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.state.live() || !t.net.reachesOutside() || t.net.interfaces.onBridge(t.net.interfaces.leadsOut()) != nil {
		return nil, nil
	}
	return t.net.addBridge()
}

// moveDefaultRoute moves the default route of a running task, if another interface shall have it now.
func (t *Task) moveDefaultRoute() {
	t.mu.Lock()
	defer t.mu.Unlock()
	exit := t.net.interfaces.exit()
	if !t.state.live() || exit == nil || !exit.Standby || exit.port == nil {
		return
	}
	t.net.assignRoutes()
	defer t.net.abortLostIPv6()()
	exit.switchPort.SetDefault()
	err := sandbox.MoveDefaultRoute(t.proc.init.PID, t.net.interfaces.devices())
	t.warn("move its default route", errors.Join(err, t.net.interfacesChanged()))
	go t.probeConnections()
}

// unshadowHostGateway changes the names for host-gateway if one of the task's networks has that address in its
// subnet. The gateway of the default route leads to the machine too.
func (n *taskNetwork) unshadowHostGateway() {
	exit := n.interfaces.exit()
	if exit == nil || len(n.box.Hosts) == 0 {
		return
	}
	machine := n.membership.HostAddr()
	if !slices.ContainsFunc(n.interfaces.attached(), func(in *networkInterface) bool { return in.Addrs[0].Contains(machine) }) {
		return
	}
	for i, line := range n.info.spec.Hosts { // they are the first of box.Hosts
		if strings.HasPrefix(line, model.HostGateway) && n.box.Hosts[i].Addr == machine {
			n.box.Hosts[i].Addr = exit.Gateway
		}
	}
}
