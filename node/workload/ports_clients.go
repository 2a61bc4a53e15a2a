package workload

import (
	"fmt"
	"net/netip"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/netutil/ip6"
	"github.com/ovnd/ovnd/internal/packet/lan"
)

// canSeeClientsLocked reports whether the task has a default route, by which it answers the clients of published ports.
func (t *Task) canSeeClientsLocked() bool { return !t.bare && t.interfaces.bridge() != nil }

// showClient returns the function that chooses the addresses of flows with ovnd.client-address=keep. bridge is the
// gateway's address with its subnet. The function does not take the mutex.
func (t *Task) showClient(bridge netip.Prefix) lan.ShowClient {
	return func(protocol uint8, client netip.Addr, server netip.AddrPort) (_, _ netip.Addr) {
		host, to := t.host.Profile(), t.hostAddr.Load()
		// A neighbour's address would give the client that neighbour's rights.
		isNeighbour := host.OnLink(client) || bridge.Contains(client) || ip6.IsOnBridge(client)
		port := directory.Port{Protocol: directory.TCP, Target: server.Port()}
		if protocol == encap.ProtocolUDP {
			port.Protocol = directory.UDP
		}
		switch {
		case client.IsLoopback() && !host.OnLink(bridge.Addr()):
			return bridge.Addr(), server.Addr()
		case isNeighbour, !client.IsGlobalUnicast():
			t.hiddenClient.Store(new(client))
		case client.Is4() && !ip6.IsStandIn(client):
			return client, server.Addr()
		case to != nil && t.addrFor(client, to, port).Is6():
			return client, to.own6
		default:
			t.noteStandIn(server.Port())
		}
		return ip6.StandIn(client), server.Addr()
	}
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
