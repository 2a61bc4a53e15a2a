package workload

import (
	"fmt"
	"net/netip"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/packet/ip6"
	"github.com/ovnd/ovnd/internal/proxy/clientaddr"
)

// canSeeClientsLocked reports whether the task has a default route, by which it answers the clients of published ports.
func (t *Task) canSeeClientsLocked() bool { return !t.bare && t.interfaces.bridge() != nil }

// showClient implements lan.ShowClient for flows with ovnd.client-address=keep. It does not take the mutex.
func (t *Task) showClient(protocol uint8, client netip.Addr, server netip.AddrPort) (src, dst netip.Addr) {
	if shown := t.view.Load().Show(client); shown != client {
		if ip6.IsStandIn(shown) && client != clientaddr.GatewayAddr { // no other subnet would help a task
			t.hiddenClient.Store(new(client))
		}
		return shown, server.Addr()
	}
	if client.Is4() && !ip6.IsStandIn(client) {
		return client, server.Addr()
	}
	port := directory.Port{Protocol: directory.TCP, Target: server.Port()}
	if protocol == encap.ProtocolUDP {
		port.Protocol = directory.UDP
	}
	if to := t.hostAddr.Load(); to != nil && t.addrFor(client, to, port).Is6() {
		return client, to.own6
	}
	t.noteStandIn(server.Port()) // the server has no IPv6
	return ip6.StandIn(client), server.Addr()
}

// viaGateway returns the client to pass to the gateway, for a port in host mode or with ovnd.balance=local. These ways
// treat the clients that [clientaddr.View.Show] hides as they did in 0.11, because applications may rely on that.
// security.md lists the differences.
func (t *Task) viaGateway(client netip.AddrPort) netip.AddrPort {
	view, addr := t.view.Load(), client.Addr().Unmap()
	switch {
	case view.Show(addr) == addr:
	case addr.Is6(): // the gateway chooses a stand-in, or its own address in the family that the server has
	case view.OnNetwork(addr) && !t.keepsClients.Load(): // the gateway hides it, unless the machine has a route to it
	default:
		return netip.AddrPortFrom(netip.IPv4Unspecified(), client.Port()) // it appears as the gateway, not as a stand-in
	}
	return client
}

// hiddenClientWarnings returns one warning if the task could not be shown the address of a client.
func (t *Task) hiddenClientWarnings() []types.Warning {
	client := t.hiddenClient.Load()
	if client == nil || !t.keepsClients.Load() {
		return nil
	}
	return []types.Warning{{
		Code: types.WarnClientAddress, Level: types.LevelWarning,
		Cause: fmt.Sprintf("%s on node %s sees the client %s as %s, because that client's address is link-local or lies in a subnet of the task",
			t.Name(), t.runner.cfg.Node.Hostname, client, ip6.StandIn(*client)),
		Remedy: `If such clients matter, give the task's network another subnet with "ovnd network create --subnet"`,
	}}
}
