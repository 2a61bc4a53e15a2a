package relay

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"time"
)

// entry is the key of the link to [Managers].Entry.
var entry netip.AddrPort

// Managers are the ways to the swarm's managers. A node that knows them keeps a connection to one,
// so that every other node can reach it there. A manager keeps connections to all.
type Managers struct {
	// SwarmPorts are the advertised addresses of the other managers. [Relay.SetRelays] has to list
	// their gossip ports too.
	SwarmPorts []netip.AddrPort
	// Entry is the host and port by which this node joined; it may be empty. It leads to a manager
	// also where the advertised addresses do not.
	Entry string
	// Self is set if this node is a manager.
	Self bool
}

// SetManagers sets the managers.
func (r *Relay) SetManagers(m Managers) {
	m.SwarmPorts = slices.Clone(m.SwarmPorts)
	if at, err := netip.ParseAddrPort(m.Entry); err == nil && slices.Contains(m.SwarmPorts, at) {
		m.Entry = ""
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	old := r.managers
	if m.Entry == old.Entry && m.Self == old.Self && slices.Equal(m.SwarmPorts, old.SwarmPorts) {
		return
	}
	r.managers = m
	r.replanLocked()
	for _, l := range r.links {
		// The other end read this node's role from the certificate of the handshake.
		if l.conn != nil && m.Self != old.Self {
			l.conn.close()
		}
	}
}

// Ways returns the addresses of a manager's relay, given the host and port of its swarm port: that
// port, and the gossip port, where every reachable node listens.
func Ways(swarmPort string) []string {
	host, _, err := net.SplitHostPort(swarmPort)
	if err != nil {
		return nil
	}
	return []string{swarmPort, net.JoinHostPort(host, strconv.Itoa(defaultPort))}
}

// waysTo returns the addresses to dial for a link.
func (r *Relay) waysTo(key netip.AddrPort) []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	if key == entry {
		return Ways(r.managers.Entry)
	}
	if at, ok := r.swarmPortLocked(key); ok {
		return []string{at.String(), key.String()}
	}
	return []string{key.String()}
}

// swarmPortLocked returns the swarm port of the manager with a gossip port.
func (r *Relay) swarmPortLocked(key netip.AddrPort) (at netip.AddrPort, ok bool) {
	i := slices.IndexFunc(r.managers.SwarmPorts, func(at netip.AddrPort) bool { return at.Addr() == key.Addr() })
	if i < 0 {
		return at, false
	}
	return r.managers.SwarmPorts[i], true
}

// isManagerLocked reports whether a link leads to a manager.
func (r *Relay) isManagerLocked(key netip.AddrPort) bool {
	_, ok := r.swarmPortLocked(key)
	return ok || key == entry
}

// planManagersLocked opens the connections to managers that this node always has.
func (r *Relay) planManagersLocked(now int64) {
	list := slices.DeleteFunc(slices.Clone(r.relays), func(a netip.AddrPort) bool { return !r.isManagerLocked(a) })
	if r.managers.Self {
		r.connectFirstLocked(list, len(list), now, now)
		return
	}
	// One that relays is better than one that does not.
	serving := slices.DeleteFunc(slices.Clone(list), func(a netip.AddrPort) bool { return r.refusing[a] != 0 })
	refusing := slices.DeleteFunc(list, func(a netip.AddrPort) bool { return r.refusing[a] == 0 })
	r.connectFirstLocked(append(serving, refusing...), 1, now, now)
}

// entryToLocked returns the connection to the entry, if it works and leads to the node with this
// address.
func (r *Relay) entryToLocked(addr netip.Addr, now int64) *conn {
	if l := r.links[entry]; l != nil && l.conn != nil && l.conn.addr == addr && !l.conn.suspect(now) {
		return l.conn
	}
	return nil
}

// obsoleteLocked reports whether a link without a connection needs no further attempt: its node has
// left that address, or it is redundant.
func (r *Relay) obsoleteLocked(l *link, now int64) bool {
	unused := now-l.wanted > int64(2*idlePing)
	if !l.failed {
		return false
	}
	forgotten := unused && !slices.Contains(r.relays, l.addr)
	return forgotten || r.redundantLocked(l.addr, now)
}

// redundantLocked reports whether a link is not needed because another one works: that to a manager
// which the entry leads to, or a closed one to the entry while a manager answers at its own address.
func (r *Relay) redundantLocked(key netip.AddrPort, now int64) bool {
	if key != entry {
		return r.entryToLocked(key.Addr(), now) != nil
	}
	l := r.links[entry]
	connected := l != nil && l.conn != nil
	return !connected && slices.ContainsFunc(r.order, func(l *link) bool {
		return l.conn != nil && l.conn.manager && !l.conn.suspect(now)
	})
}

// managerMayReachLocked reports whether a manager's relay works and has not returned packets for an
// address.
func (r *Relay) managerMayReachLocked(to netip.Addr, now int64) bool {
	return slices.ContainsFunc(r.order, func(l *link) bool {
		return l.conn.manager && !l.conn.suspect(now) && r.missing[missingKey{to, l.addr}] == 0
	})
}

// A Link describes a connection that this node opens to a relay.
type Link struct {
	Target  string // the first address that is dialed
	Manager bool   // a manager is expected there
	Err     error  // why the last attempt failed; nil if it did not

	// The other fields are valid while Connected is set.
	Connected bool
	Remote    netip.AddrPort // its address on the wire; not valid via a proxy
	Observation
	Serves    bool // it forwards packets of other nodes
	Duplicate bool // it knows another running node with this node's certificate
	RTT       time.Duration
}

// Unsupported reports whether the last attempt found a node that does not speak the protocol.
func (l Link) Unsupported() bool { return errors.Is(l.Err, ErrUnsupported) }

// Links returns this node's connections to the relays of its list, in that order.
func (r *Relay) Links() []Link {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	var list []Link
	for _, key := range r.relays {
		if l := r.links[key]; l != nil {
			list = append(list, r.describeLocked(l, now))
		}
	}
	return list
}

func (r *Relay) describeLocked(l *link, now int64) Link {
	d := Link{Target: l.addr.String(), Manager: r.isManagerLocked(l.addr), Err: l.err}
	if l.addr == entry {
		d.Target = r.managers.Entry
	} else if at, ok := r.swarmPortLocked(l.addr); ok {
		d.Target = at.String()
	}
	c := l.conn
	if c == nil {
		return d
	}
	if l.failed && c.suspect(now) {
		return d
	}
	d.Connected = true
	d.Observation = Observation{Seen: c.welcome.seen, Local: c.local, Server: c.addr}
	d.Serves, d.Duplicate = c.serves(), c.duplicate.Load()
	d.RTT = time.Duration(c.rtt.Load())
	if !c.proxied {
		d.Remote = c.remote
	}
	return d
}
