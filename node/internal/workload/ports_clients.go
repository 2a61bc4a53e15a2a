package workload

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/node/internal/overlay"
)

// hasGatewayLocked reports whether the task has a default route, by which it answers any client of a published port.
func (t *Task) hasGatewayLocked() bool { return !t.bare && t.interfaces.bridge() != nil }

// canSeeClientsLocked reports whether the task can answer the clients of published ports, or at least their stand-ins.
func (t *Task) canSeeClientsLocked() bool {
	routesStandIns := func(in *networkInterface) bool { return slices.Contains(in.Routes, clientaddr.StandIns) }
	return t.hasGatewayLocked() || slices.ContainsFunc(t.interfaces, routesStandIns)
}

// routeStandInsLocked lets a new task without a gateway answer stand-ins. A default route would show it the clients' own
// addresses, but programs on internal networks must not believe that they have a way out.
func (t *Task) routeStandInsLocked() {
	for _, in := range t.interfaces {
		if in.onIngress() {
			in.Routes = []netip.Prefix{clientaddr.StandIns}
		}
	}
}

// shownAddr returns [clientaddr.View.Show] for the task. It does not take the mutex.
func (t *Task) shownAddr(client netip.Addr) netip.Addr {
	view := t.view.Load()
	if !view.Gateway.IsValid() {
		return clientaddr.StandIn(client)
	}
	if view.OnNetwork(client) || view.Gateway.Contains(client) {
		t.hiddenClient.Store(new(client))
	}
	return view.Show(client)
}

// showClient implements lan.ShowClient for flows with ovnd.client-address=keep. It does not take the mutex.
func (t *Task) showClient(protocol uint8, client netip.Addr, server netip.AddrPort) (src, dst netip.Addr) {
	if shown := t.shownAddr(client); shown.Is4() {
		return shown, t.serverAddr4(protocol, server)
	}
	port := directory.Port{Protocol: directory.TCP, Target: server.Port()}
	if protocol == encap.ProtocolUDP {
		port.Protocol = directory.UDP
	}
	if to := t.hostAddr.Load(); to != nil && t.addrFor(client, to, port).Is6() {
		return client, to.own6
	}
	return clientaddr.StandIn(client), t.serverAddr4(protocol, server) // the server has no IPv6
}

// serverAddr4 returns the IPv4 address at which a client's flow arrives. A UDP server that connects its socket to the
// client is then bound to the address of the default route, and would miss all later datagrams to another one.
func (t *Task) serverAddr4(protocol uint8, server netip.AddrPort) netip.Addr {
	to := t.hostAddr.Load()
	if protocol != encap.ProtocolUDP || to == nil || !t.view.Load().Gateway.IsValid() || t.missesUDP(netip.AddrPortFrom(to.own4, server.Port())) {
		return server.Addr()
	}
	return to.own4
}

// viaGateway returns the client to pass to the gateway, for a port in host mode, or with ovnd.balance=local and
// ovnd.client-address=node. As under Docker, a client on the loopback of the task's own machine appears as the gateway.
// security.md lists the differences from the routing mesh.
func (t *Task) viaGateway(m *overlay.Membership, client netip.AddrPort) netip.AddrPort {
	view, addr := t.view.Load(), client.Addr().Unmap()
	isLocalUser := addr.IsLoopback() && addr != clientaddr.GatewayAddr
	switch {
	case addr.Is6(): // the gateway chooses a stand-in, or its own address in the family that the server has
		return client
	case (view.Show(addr) == addr || view.OnNetwork(addr)) && isRouted(m, client):
		return client
	case t.clients.Load().Label == directory.ClientAddressKeep && !isLocalUser:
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
func (t *Task) hiddenClientWarnings() []types.Warning {
	client := t.hiddenClient.Load()
	if client == nil || !t.keepsClients.Load() {
		return nil
	}
	return []types.Warning{{
		Code: types.WarnStandIn, Level: types.LevelWarning,
		Cause: fmt.Sprintf("%s on node %s sees the client %s as %s, because that client's address lies in a subnet of the task",
			t.Name(), t.runner.cfg.Node.Hostname, client, clientaddr.StandIn(*client)),
		Remedy: `If such clients matter, give the task's network another subnet with "ovnd network create --subnet"`,
	}}
}
