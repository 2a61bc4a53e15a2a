package relay

import (
	"net/netip"
	"slices"
)

/* The managers' mesh

Two nodes may each reach a different manager, and no other relay. So each manager tells the others
which clients it has. A packet for another manager's client goes there in an onward frame, and from
there only to that client: it passes two relays at most. */

const (
	addrLen = 16
	// onwardLen is the length of kind and source in the payload of onward.
	onwardLen = 1 + addrLen
	// maxAnnounced limits the addresses that one manager announces; a client has up to two.
	maxAnnounced = 2 * maxConnections
)

// meshesLocked reports whether a connection of this node leads to another manager of the mesh.
func (r *Relay) meshesLocked(c *conn) bool {
	return c != nil && r.managers.Self && r.cfg.Serve && c.manager
}

// announce tells the other managers whether the addresses of a client lead to this relay now.
func (r *Relay) announce(client *conn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, l := range r.links {
		if !r.meshesLocked(l.conn) {
			continue
		}
		for _, addr := range []netip.Addr{client.addr, client.claimed} {
			switch a := addr.As16(); {
			case !addr.IsValid():
			case r.clients.find(addr) != nil:
				l.conn.sendControl(present, netip.Addr{}, nil, a[:])
			default:
				l.conn.sendControl(gone, addr, nil, nil)
			}
		}
	}
}

// announceAllLocked tells a manager that was just connected about all clients.
func (r *Relay) announceAllLocked(c *conn) {
	if !r.meshesLocked(c) {
		return
	}
	for addrs := range slices.Chunk(r.clients.packedAddrs(), maxPayload/addrLen*addrLen) {
		c.sendControl(present, netip.Addr{}, nil, addrs)
	}
}

// packedAddrs returns the addresses of all clients as the payload of present.
func (t *clients) packedAddrs() []byte {
	t.mu.RLock()
	defer t.mu.RUnlock()
	b := make([]byte, 0, addrLen*len(t.addrs))
	for addr := range t.addrs {
		a := addr.As16()
		b = append(b, a[:]...)
	}
	return b
}

// learn handles a manager's frame of kind present or gone.
func (t *clients) learn(manager *conn, kind Kind, addr netip.Addr, b []byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if kind == gone {
		delete(manager.announced, addr)
		return
	}
	if manager.announced == nil {
		manager.announced = make(map[netip.Addr]struct{})
		t.meshed = append(t.meshed, manager)
	}
	for ; len(b) >= addrLen && len(manager.announced) < maxAnnounced; b = b[addrLen:] {
		manager.announced[netip.AddrFrom16([addrLen]byte(b)).Unmap()] = struct{}{}
	}
}

// managerOf returns the connection of a manager that answers and has a client with this address.
func (t *clients) managerOf(addr netip.Addr, now int64) *conn {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for _, manager := range t.meshed {
		if _, ok := manager.announced[addr]; ok && !manager.suspect(now) {
			return manager
		}
	}
	return nil
}

// sendOnward passes a client's packet to the manager of its destination. It reports false if no
// other manager has that client.
func (r *Relay) sendOnward(kind Kind, from, to netip.Addr, b []byte) bool {
	manager := r.clients.managerOf(to, r.now())
	if manager == nil || manager.source() == from || onwardLen+len(b) > maxPayload {
		return false
	}
	source := from.As16()
	if dropped := manager.enqueue(onward, to, slices.Concat([]byte{byte(kind)}, source[:], b), true); dropped != nil {
		dropped.Add(1)
	}
	return true
}

// deliverOnward handles the payload of an onward frame.
func (r *Relay) deliverOnward(to netip.Addr, b []byte) {
	if len(b) < onwardLen || !Kind(b[0]).valid() {
		r.stats.invalid.Add(1)
		return
	}
	from := netip.AddrFrom16([addrLen]byte(b[1:])).Unmap()
	if !r.cfg.Serve || !r.deliver(Kind(b[0]), from, to, b[onwardLen:]) {
		r.stats.noRoute.Add(1)
	}
}
