package workload

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/label"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/netstack"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

var errBoundToOverlay = errors.New("the server does not listen on the address of the default route")

// A portTarget is a task as the clients of its published ports reach it. It takes no lock, because ports are closed
// under Task.mu.
type portTarget struct {
	info *taskInfo
	ns   *namespace

	hostAddr     atomic.Pointer[taskAddr] // where the ports in host mode lead
	clients      atomic.Pointer[clientSetting]
	view         atomic.Pointer[clientaddr.View]
	keepsClients atomic.Bool                // the task has announced ovnd.client-address=keep
	hiddenClient atomic.Pointer[netip.Addr] // the last client that the task could not be shown in spite of that
	plugged      chan struct{}              // closed by markPlugged when all devices of the task are connected
	markPlugged  func()
}

// newPortTarget returns a target with the setting and the view that the task's spec has.
func newPortTarget(t *taskInfo, ns *namespace) *portTarget {
	pt := &portTarget{info: t, ns: ns, plugged: make(chan struct{})}
	pt.markPlugged = sync.OnceFunc(func() { close(pt.plugged) })
	setting, view := new(clientSetting), new(clientaddr.View)
	if t.owner == ownerService {
		setting.Label = label.ClientAddress.Of(t.spec.ServiceLabels)
		setting.SpecVersion = t.spec.SpecVersion
		for _, nw := range t.spec.Networks {
			view.Subnets = append(view.Subnets, nw.Addrs...)
		}
	}
	pt.clients.Store(setting)
	pt.view.Store(view)
	return pt
}

// shownAddr returns [clientaddr.View.Show] for the task.
func (pt *portTarget) shownAddr(client netip.Addr) netip.Addr {
	view := pt.view.Load()
	if !view.Gateway.IsValid() {
		return clientaddr.StandIn(client)
	}
	if view.OnNetwork(client) || view.Gateway.Contains(client) {
		pt.hiddenClient.Store(new(client))
	}
	return view.Show(client)
}

// showClient implements lan.ShowClient for flows with ovnd.client-address=keep.
func (pt *portTarget) showClient(protocol uint8, client netip.Addr, server netip.AddrPort) (src, dst netip.Addr) {
	if shown := pt.shownAddr(client); shown.Is4() {
		return shown, pt.serverAddr4(protocol, server)
	}
	port := directory.Port{Protocol: directory.TCP, Target: server.Port()}
	if protocol == encap.ProtocolUDP {
		port.Protocol = directory.UDP
	}
	if to := pt.hostAddr.Load(); to != nil && pt.addrFor(client, to, port).Is6() {
		return client, to.own6
	}
	return clientaddr.StandIn(client), pt.serverAddr4(protocol, server) // the server has no IPv6
}

// serverAddr4 returns the IPv4 address at which a client's flow arrives. A UDP server that connects its socket to the
// client is then bound to the address of the default route, and would miss all later datagrams to another one.
func (pt *portTarget) serverAddr4(protocol uint8, server netip.AddrPort) netip.Addr {
	to := pt.hostAddr.Load()
	if protocol != encap.ProtocolUDP || to == nil || !pt.view.Load().Gateway.IsValid() ||
		pt.ns.missesUDP(netip.AddrPortFrom(to.own4, server.Port())) {
		return server.Addr()
	}
	return to.own4
}

// viaGateway returns the client to pass to the gateway, for a port in host mode, or with ovnd.balance=local and
// ovnd.client-address=node. As under Docker, a client on the loopback of the task's own machine appears as the gateway.
// security.md lists the differences from the routing mesh.
func (pt *portTarget) viaGateway(m *overlay.Membership, client netip.AddrPort) netip.AddrPort {
	view, addr := pt.view.Load(), client.Addr().Unmap()
	isLocalUser := addr.IsLoopback() && addr != clientaddr.GatewayAddr
	switch {
	case addr.Is6(): // the gateway chooses a stand-in, or its own address in the family that the server has
		return client
	case (view.Show(addr) == addr || view.OnNetwork(addr)) && isRouted(m, client):
		return client
	case pt.clients.Load().Label == directory.ClientAddressKeep && !isLocalUser:
		return netip.AddrPortFrom(clientaddr.StandIn(addr), client.Port())
	}
	return netip.AddrPortFrom(netip.IPv4Unspecified(), client.Port()) // it appears as the gateway
}

// isRouted reports whether a task's answers to a client leave through the gateway.
func isRouted(m *overlay.Membership, client netip.AddrPort) bool {
	to, ok := m.Permits(directory.TCP.Number(), client)
	return ok && to.Addr() == client.Addr().Unmap()
}

// hiddenClientWarnings returns one warning if a subnet of the task has hidden the address of a client.
func (pt *portTarget) hiddenClientWarnings(node string) []types.Warning {
	client := pt.hiddenClient.Load()
	if client == nil || !pt.keepsClients.Load() {
		return nil
	}
	return []types.Warning{{
		Code: types.WarnStandIn, Level: types.LevelWarning,
		Cause: fmt.Sprintf("%s on node %s sees the client %s as %s, because that client's address lies in a subnet of the task",
			pt.info.Name(), node, client, clientaddr.StandIn(*client)),
		Remedy: `If such clients matter, give the task's network another subnet with "ovnd network create --subnet"`,
	}}
}

// bridgeAddr returns the address that the gateway sees for the task, or the zero Addr.
func (pt *portTarget) bridgeAddr() (addr netip.Addr) {
	if to := pt.hostAddr.Load(); to != nil && to.networkID == overlay.BridgeID {
		addr = to.addr
	}
	return addr
}

// dialServer connects a client of a published port to the task, which sees the client's address if the gateway can
// show it.
func (pt *portTarget) dialServer(ctx context.Context, m *overlay.Membership, port directory.Port, client netip.AddrPort) (net.Conn, error) {
	to := pt.hostAddr.Load()
	if to == nil {
		return nil, overlay.ErrNotConnected
	}
	addr := pt.addrFor(client.Addr(), to, port)
	return m.DialTask(ctx, port.Protocol.String(), client, to.networkID, netip.AddrPortFrom(addr, port.Target))
}

// dialerFor returns dialServer for the ports of the routing mesh. exit is the address of the task's default route.
func (pt *portTarget) dialerFor(m *overlay.Membership, exit netip.Addr) netstack.TaskDialer {
	return func(ctx context.Context, protocol directory.Protocol, target uint16, client netip.AddrPort) (net.Conn, error) {
		port := directory.Port{Protocol: protocol, Target: target}
		if pt.keepsClients.Load() {
			shown := netip.AddrPortFrom(pt.shownAddr(client.Addr().Unmap()), client.Port())
			if protocol != directory.TCP || !pt.mayBypassNAT(m, exit, shown) {
				return nil, syscall.ECONNREFUSED // the balancer then names the client in its packets
			}
			return pt.dialServer(ctx, m, port, shown)
		}
		if protocol == directory.UDP && pt.ns.missesUDP(netip.AddrPortFrom(exit, target)) {
			return nil, errBoundToOverlay
		}
		return pt.dialServer(ctx, m, port, pt.viaGateway(m, client))
	}
}

// mayBypassNAT reports whether the gateway can show a TCP client as the NAT of ovnd.client-address=keep would. The task's end
// has to differ, because the client may use the same port for a connection via another node. So exit must not be the
// task's address on an overlay.
func (pt *portTarget) mayBypassNAT(m *overlay.Membership, exit netip.Addr, shown netip.AddrPort) bool {
	return shown.Addr().Is4() && (clientaddr.IsStandIn(shown.Addr()) || isRouted(m, shown)) && !pt.view.Load().OnNetwork(exit)
}

// addrFor returns the task's address for a client of a port: its ULA if both the client and the server have IPv6.
func (pt *portTarget) addrFor(client netip.Addr, to *taskAddr, port directory.Port) netip.Addr {
	canAnswer := to.reaches6(client) || client.IsLoopback() && to.ula.IsValid() // that one appears as the gateway
	if !client.Unmap().Is6() || !canAnswer || !pt.ns.hasOwn6.get(func() bool { return hasAddr6(pt.ns.pid(), to.own6) }) {
		return to.addr
	}
	// A TCP server on IPv4 alone resets the connection. ICMP is no such signal for UDP: the kernel limits its rate.
	receives := func(a netip.Addr) bool { return a == to.own6 || a == netip.IPv6Unspecified() }
	if port.Protocol == directory.UDP && !slices.ContainsFunc(pt.ns.boundUDP(port.Target), receives) {
		return to.addr
	}
	return to.ula
}

// hasRoute reports whether the task may reach an address outside. Without a ULA it is true for all IPv4
// addresses, since the task has no other choice.
func (pt *portTarget) hasRoute(a netip.Addr) bool {
	to := pt.hostAddr.Load()
	if to == nil || !to.ula.IsValid() {
		return a.Is4()
	}
	if a.Is6() && !to.reaches6(a) {
		return false
	}
	return netmon.HasRoute(a)
}
