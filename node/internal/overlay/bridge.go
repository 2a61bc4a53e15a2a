package overlay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/host/subnets"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/packet/ip6"
	"github.com/ovnd/ovnd/internal/policy/allowlist"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/netstack"
)

// The gateway bridge is the network by which sandboxes reach the outside world.
// It has the name of Docker's docker_gwbridge, but it exists only inside this
// node. Sandboxes on it can reach only its gateway, which opens connections from
// the host on their behalf. Each of its IPv4 addresses has a ULA beside it: see package ip6.
const (
	BridgeID  = "docker_gwbridge"
	bridgeMTU = model.GatewayMTU
)

// bridgePools returns the subnets that the bridge may have, in order of preference.
// With narrow they are the last sixteenth of each. That is for the command of `ovnd test`, which
// has a device on the bridge and joins the networks of containers: these may have the whole pool.
func bridgePools(narrow bool) []netip.Prefix {
	pools := subnets.ForGateway()
	if narrow {
		for i, pool := range pools {
			pools[i] = subnets.Split(pool, pool.Bits()+4)[15]
		}
	}
	return pools
}

// chooseBridge returns the bridge's subnet, which overlaps none of the node's own networks and, if possible, no
// route of the machine. The choice is saved in a file. While running sandboxes have addresses in the
// subnet (inUse), it does not change, even if a VPN starts to use the same subnet.
func chooseBridge(file string, pools, own, routes []netip.Prefix, inUse bool) (netip.Prefix, error) {
	var kept netip.Prefix
	err := jsonfile.Load(file, &kept)
	usable := inUse || !overlapsAny(kept, own) && !overlapsAny(kept, routes)
	if err == nil && kept.IsValid() && usable {
		return kept, nil
	}
	chosen := cmp.Or(subnets.Choose(pools, own, routes), pools[0]) // users may have given all of them to networks
	return chosen, jsonfile.SaveCache(file, chosen)
}

// A bridge is the gateway bridge of this node.
type bridge struct {
	*netstack.Egress
	subnet       netip.Prefix
	hostLoopback bool // forward connections to the gateway to the machine's 127.0.0.1
	wire         stackWire
	guards       allowlist.Table
	machine      machine
	isMachine    func(netip.Addr) bool // for addresses outside the subnet
}

func newBridge(log *slog.Logger, sw *dataplane.Switch, overlays *overlayAddrs, subnet netip.Prefix, hostLoopback bool, drops *drops.Counters, sockets *localSockets, ports *netstack.HostPorts) (*bridge, error) {
	b := &bridge{subnet: subnet, hostLoopback: hostLoopback, isMachine: overlays.isBridgeGateway}
	var err error
	b.Egress, err = netstack.NewEgress(netstack.EgressConfig{
		Gateway: netip.PrefixFrom(b.gateway(), subnet.Bits()), MTU: bridgeMTU, Send: b.wire.send, Poll: sw.Poll,
		HostLoopback: hostLoopback, Machine: b.machine.addrFor, IsMachine: b.isMachine,
		VXLANPort: sw.PeerPort(), IsVTEP: sw.IsDevicePort, Log: log, Drops: drops, HostPorts: ports,
		Local: sockets.from(log, &bypassSource{networkID: BridgeID, sw: sw, wire: &b.wire}), Refuse: overlays.contains, Guards: &b.guards,
	})
	if err != nil {
		return nil, fmt.Errorf("gateway bridge: %w", err)
	}
	sw.SetNetwork(&directory.Snapshot{
		ID: BridgeID, Name: BridgeID, MTU: bridgeMTU,
		Subnets: []directory.Subnet{
			{Prefix: subnet, Gateway: b.gateway()},
			{Prefix: ip6.PrefixOnBridge(subnet), Gateway: ip6.OnBridge(b.gateway())},
		},
	})
	return b, b.wire.connect(sw, dataplane.StackPortConfig{
		NetworkID: BridgeID, EndpointID: BridgeID, Name: "gateway", MAC: encap.EndpointMAC(b.gateway()),
		Addrs: []netip.Addr{b.gateway(), ip6.OnBridge(b.gateway())}, Hub: true, MTU: bridgeMTU, Deliver: b.Deliver, Batch: b,
	})
}

func (b *bridge) gateway() netip.Addr { return b.subnet.Addr().Next() }

// run serves until ctx ends.
func (b *bridge) run(ctx context.Context) error {
	return errors.Join(b.Run(ctx), b.wire.close())
}

// address returns an address of the bridge that is not in taken.
func (b *bridge) address(taken map[netip.Addr]bool) (netip.Addr, error) {
	for a := b.gateway().Next(); b.subnet.Contains(a); a = a.Next() {
		if !taken[a] {
			return a, nil
		}
	}
	return netip.Addr{}, fmt.Errorf("gateway bridge: no address left in %s", b.subnet)
}

// connect returns the interface of a sandbox whose address on the bridge is addr.
func (b *bridge) connect(name string, addr netip.Addr, queues int) sandbox.Interface {
	return sandbox.Interface{
		Name: name, NetworkID: BridgeID, NetworkName: BridgeID, EndpointID: model.NewID(),
		Addrs: []netip.Prefix{netip.PrefixFrom(addr, b.subnet.Bits())}, MAC: encap.EndpointMAC(addr),
		MTU: bridgeMTU, Queues: queues, Gateway: b.gateway(),
	}
}

func (o *Overlay) openBridge(sw *dataplane.Switch, self netip.Addr, drops *drops.Counters, keep bool) (*bridge, error) {
	subnet, err := chooseBridge(o.bridgeFile(), bridgePools(o.cfg.Test.Isolated), o.Local.subnets(), o.machineRoutes(), keep)
	if err != nil {
		return nil, err
	}
	return newBridge(o.log, sw, &overlayAddrs{store: o.Store, local: o.Local, self: self}, subnet, o.cfg.HostLoopback, drops, &o.sockets, &o.HostPorts)
}

// BridgeInterface returns a sandbox's interface on the gateway bridge, with an address that
// is not in taken. The caller may add its ULA.
func (m *Membership) BridgeInterface(name string, taken map[netip.Addr]bool) (sandbox.Interface, error) {
	addr, err := m.bridge.address(taken)
	if err != nil {
		return sandbox.Interface{}, err
	}
	return m.bridge.connect(name, addr, m.sw.Workers()), nil
}

// Permits reports whether sandboxes may reach an address outside, and returns the address
// that the machine connects to for them. That is a loopback address only with the option host-loopback, because the
// caller's connection would come from there.
func (m *Membership) Permits(protocol uint8, to netip.AddrPort) (netip.AddrPort, bool) {
	target, ok := m.bridge.Permits(protocol, to)
	if ok && target.Addr().IsLoopback() && !m.bridge.hostLoopback {
		target = netip.AddrPortFrom(m.bridge.machine.publicAddr(), to.Port())
	}
	return target, ok && target.IsValid()
}

// Guards returns the lists of allowed hosts that the gateway applies.
func (m *Membership) Guards() *allowlist.Table { return &m.bridge.guards }
