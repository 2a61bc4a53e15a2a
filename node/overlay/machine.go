package overlay

import (
	"net/netip"
	"sync"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A machine decides where the gateway's own address leads: to the node's published ports, and to the servers that
// listen on all addresses. Servers on 127.0.0.1 alone stay out of reach, and no server sees a task as 127.0.0.1.
type machine struct {
	membership *Membership // set before the switch runs

	mu   sync.Mutex
	addr netip.Addr
	read time.Time
}

// addrFor implements [netstack.EgressConfig.Machine].
func (h *machine) addrFor(protocol uint8, port uint16) netip.Addr {
	m, kind := h.membership, directory.TCP
	if protocol == encap.ProtocolUDP {
		kind = directory.UDP
	}
	if !m.publishAll && m.hostPorts.Serves(kind, port, m.publish) {
		return m.publish[0]
	}
	addr := m.ownAddr
	if !addr.IsValid() || addr.IsLoopback() {
		addr = h.currentAddr()
	}
	if addr.IsLoopback() { // the machine is offline
		return netip.Addr{}
	}
	return addr
}

// currentAddr is [machineAddr] with a cache.
func (h *machine) currentAddr() netip.Addr {
	h.mu.Lock()
	defer h.mu.Unlock()
	if time.Since(h.read) > routesTTL {
		h.addr, h.read = machineAddr(), time.Now()
	}
	return h.addr
}
