package dataplane

import (
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ovnd/ovnd/crypto"
)

// maxHeard limits the source addresses that are remembered for each node.
const maxHeard = 4

// heardAddrs are the addresses and ports from which a node's datagrams have come.
type heardAddrs struct {
	last atomic.Pointer[netip.AddrPort]

	mu   sync.Mutex
	list []netip.AddrPort // newest first; all are in Switch.heardFrom
	gone bool             // the path was removed
}

// add records an address of the path p in index.
func (h *heardAddrs) add(index *sync.Map, p *path, from netip.AddrPort) {
	h.last.Store(&from)
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.gone {
		return
	}
	h.list = slices.DeleteFunc(h.list, func(a netip.AddrPort) bool { return a == from })
	h.list = slices.Insert(h.list, 0, from)
	if len(h.list) > maxHeard {
		index.CompareAndDelete(h.list[maxHeard], p)
		h.list = h.list[:maxHeard]
	}
	index.Store(from, p)
}

// forget removes all addresses of the path p from index, for good.
func (h *heardAddrs) forget(index *sync.Map, p *path) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, a := range h.list {
		index.CompareAndDelete(a, p)
	}
	h.list, h.gone = nil, true
}

// A heardSession is a session with a node behind NAT, and where its last datagrams came from.
type heardSession struct {
	session *crypto.Session
	from    netip.Addr
	port    uint16
}

// heard records that fresh datagrams of a session have arrived.
func (w *inbound) heard(t *table, session *crypto.Session) {
	now := heardSession{session, w.run.from, w.port}
	if now == w.last { // as for most datagrams through NAT
		session.Opened(session.Addr())
		return
	}
	p := t.pathsByNode[session.Peer().NodeID()]
	switch {
	case p != nil && p.mode.Load() != modeNative:
		session.Opened(p.vtep)
	case w.relayed || p == nil && w.sw.crosses(session.Addr()):
		session.Opened(session.Addr())
	default:
		session.Opened(w.run.from)
	}
	// Without NAT most datagrams come from source ports, which receive nothing.
	if p == nil || w.relayed || !p.crosses && w.port != w.sw.cfg.PeerPort {
		return
	}
	if p.crosses {
		w.last = now
	}
	from := netip.AddrPortFrom(w.run.from, w.port)
	if last := p.heard.last.Load(); last == nil || *last != from {
		p.heard.add(&w.sw.heardFrom, p, from)
		w.sw.traversal.Heard(p.vtep, from)
	}
}

// sender returns the VTEP address of the sender of a handshake message, and the path to it or nil.
// A node behind NAT has another address on the wire.
func (w *inbound) sender(t *table) (netip.Addr, *path) {
	if w.sw.traversal != nil && !w.relayed {
		if v, ok := w.sw.heardFrom.Load(netip.AddrPortFrom(w.run.from, w.port)); ok {
			return v.(*path).vtep, v.(*path)
		}
	}
	return w.run.from, t.paths[w.run.from]
}

// openProbe passes on a message about paths that has come inside VXLAN. Its VNI does not matter: gossip may not have
// brought the sender's network yet.
func (w *inbound) openProbe(t *table, b []byte) verdict {
	session, r := w.sw.sessions.Receiving(crypto.Index(b)), &w.opened
	if session == nil {
		return verdict{why: DropUnknownSession}
	}
	if session.Open(b, len(b), r) == 0 {
		return verdict{why: DropBadSealed}
	}
	defer clear(r.Plaintexts[:1])
	if session.Accept(r.Counters[:1], r.Fresh[:1]); !r.Fresh[0] {
		return verdict{why: DropReplayed}
	}
	vni, message, _, ok := parseSealed(r.Plaintexts[0])
	if !ok || vni != 0 {
		return verdict{why: DropBadSealed}
	}
	w.heard(t, session)
	w.pathMessage(t, session, message)
	return verdict{consumed: true}
}

// pathMessage passes on a message about paths. A node that gossip has not named yet repeats it.
func (w *inbound) pathMessage(t *table, session *crypto.Session, b []byte) {
	p := t.pathsByNode[session.Peer().NodeID()]
	if p == nil {
		return
	}
	var from netip.AddrPort
	if !w.relayed {
		from = netip.AddrPortFrom(w.run.from, w.port)
	}
	w.sw.traversal.Message(p.vtep, from, b)
}
