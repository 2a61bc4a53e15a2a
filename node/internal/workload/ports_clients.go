package workload

import (
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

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

// hasGateway reports whether the task has a default route, by which it answers any client of a published port.
func (n *taskNetwork) hasGateway() bool { return !n.info.bare && n.interfaces.bridge() != nil }

// canSeeClients reports whether the task can answer the clients of published ports, or at least their stand-ins.
func (n *taskNetwork) canSeeClients() bool {
	routesStandIns := func(in *networkInterface) bool { return slices.Contains(in.Routes, clientaddr.StandIns) }
	return n.hasGateway() || slices.ContainsFunc(n.interfaces, routesStandIns)
}

// routeStandIns lets a new task without a gateway answer stand-ins. A default route would show it the clients' own
// addresses, but programs on internal networks must not believe that they have a way out.
func (n *taskNetwork) routeStandIns() {
	for _, in := range n.interfaces {
		if in.onIngress() {
			in.Routes = []netip.Prefix{clientaddr.StandIns}
		}
	}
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
	if protocol != encap.ProtocolUDP || to == nil || !pt.view.Load().Gateway.IsValid() || pt.ns.missesUDP(netip.AddrPortFrom(to.own4, server.Port())) {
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
