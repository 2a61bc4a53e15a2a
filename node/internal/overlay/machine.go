package overlay

import (
	"cmp"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/host/netmon"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/packet/ip6"
)

// A machine decides where the gateway's own address leads: to the node's published ports, and to the servers that
// listen on all addresses. Servers on 127.0.0.1 alone stay out of reach, as do ports that were published for a loopback
// address. No server sees a task as 127.0.0.1: see [clientaddr.Gateway].
type machine struct {
	membership *Membership // set before the switch runs

	mu   sync.Mutex
	addr netip.Addr
	read time.Time
}

// connect sets the membership.
func (h *machine) connect(m *Membership) {
	h.membership = m
	m.bridge.guards.Aliases = m.aliasesOf
}

// addrFor implements [netstack.EgressConfig.Machine].
func (h *machine) addrFor(protocol uint8, port uint16) netip.Addr {
	m, kind := h.membership, directory.TCP
	if protocol == encap.ProtocolUDP {
		kind = directory.UDP
	}
	if m.meshOnLoopback && m.hostPorts.Serves(kind, port, loopbacks) {
		return loopback
	}
	if m.publishAll || !m.hostPorts.Serves(kind, port, m.publish) {
		return h.publicAddr()
	}
	for _, addr := range m.publish {
		switch {
		case addr == netip.IPv4Unspecified():
			return cmp.Or(h.publicAddr(), loopback)
		case addr != netip.IPv6Loopback() && !addr.IsUnspecified(): // a connection to ::1 would come from ::1
			return addr
		}
	}
	return h.publicAddr()
}

// publicAddr returns an address other than loopback that the machine has now, or the zero Addr if it is offline.
func (h *machine) publicAddr() netip.Addr {
	h.mu.Lock()
	defer h.mu.Unlock()
	// A lost address may belong to another machine at once.
	if time.Since(h.read) > routesTTL || !netmon.IsLocal(h.addr) {
		h.addr, h.read = h.membership.ownAddr, time.Now()
		if h.addr.IsLoopback() || !isAssigned(h.addr) {
			h.addr = machineAddr()
		}
	}
	if h.addr.IsLoopback() {
		return netip.Addr{}
	}
	return h.addr
}

// isAssigned reports whether an interface of the machine has an address. With ip_nonlocal_bind a socket can bind others too.
func isAssigned(addr netip.Addr) bool {
	all, _ := net.InterfaceAddrs() // without them the caller takes another address
	return slices.ContainsFunc(all, func(a net.Addr) bool {
		prefix, err := netip.ParsePrefix(a.String())
		return err == nil && prefix.Addr() == addr
	})
}

// aliasesOf returns the other addresses by which a task's list of allowed hosts may name the gateway: the gateways of
// the task's own networks, and the machine's address to which the gateway leads.
func (m *Membership) aliasesOf(task netip.Addr, protocol uint8, to netip.AddrPort) []netip.Addr {
	if ip6.BridgeAddr(to.Addr()) != m.bridge.gateway() {
		return nil
	}
	aliases := slices.DeleteFunc(m.sw.Gateways(BridgeID, task), func(a netip.Addr) bool { return !a.IsValid() })
	if target, ok := m.bridge.Permits(protocol, to); ok && !target.Addr().IsLoopback() {
		aliases = append(aliases, target.Addr())
	}
	return aliases
}

// HostAddr returns the address at which sandboxes reach servers of the machine. That is the machine's own address if
// the node keeps it, and otherwise the gateway's, which follows the machine.
func (m *Membership) HostAddr() netip.Addr {
	keepsAddr := m.ownAddr.IsValid() && !m.ownAddr.IsLoopback() && !m.Roams() && netmon.IsLocal(m.ownAddr)
	if m.bridge.hostLoopback || !keepsAddr {
		return m.bridge.gateway()
	}
	return m.ownAddr
}

// MachineAddr is like [Membership.HostAddr] for a task on the host's network, which has no gateway.
func (m *Membership) MachineAddr() netip.Addr {
	if m.bridge.hostLoopback {
		return loopback
	}
	return cmp.Or(m.bridge.machine.publicAddr(), loopback)
}

// NameServer returns the address at which the node asks a task's name server. gateways are those of the task's
// networks. ok is false if the server is the machine, and that is offline.
func (m *Membership) NameServer(server netip.AddrPort, gateways []netip.Addr) (_ netip.AddrPort, ok bool) {
	addr := server.Addr()
	if addr != m.bridge.gateway() && !slices.Contains(gateways, addr) && !m.bridge.isMachine(addr) {
		return server, true
	}
	return m.Permits(encap.ProtocolUDP, netip.AddrPortFrom(m.bridge.gateway(), server.Port()))
}
