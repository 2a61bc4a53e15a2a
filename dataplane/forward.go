package dataplane

import (
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane/udp"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/udp/sendq"
)

/* Relays over UDP

A node that others reach forwards sealed datagrams between two nodes behind NAT without opening
them. Such a datagram has the type relayedTransport instead of crypto.Transport and is the same
otherwise, so it needs no room for an address: the relay knows from the sender's address and the
session's index where it goes, because the sender has said so before, in its session with the
relay. */

// relayedTransport is the type of a sealed datagram that a relay forwards. Like crypto's types it
// lacks VXLAN's I flag.
const relayedTransport = 5

const (
	// maxForwards limits the pairs of nodes for which this node forwards.
	maxForwards = 4096
	// forwardTTL is how long it does so without being asked again.
	forwardTTL = 30 * time.Second
	// forwardRate limits what it forwards for each pair and direction, in bytes a second.
	forwardRate = 512 << 20
)

// A forwardKey names the sender and the session of relayed datagrams.
type forwardKey struct {
	from  netip.AddrPort
	index uint32
}

// A forward says where relayed datagrams go.
type forward struct {
	to     *path
	until  atomic.Int64 // ns since 1970
	second atomic.Int64 // the current second, for the limit
	bytes  atomic.Int64 // forwarded in it
}

// allow reports whether n more bytes are within the limit, and counts them.
func (f *forward) allow(n int, now time.Time) bool {
	if s := now.Unix(); f.second.Swap(s) != s {
		f.bytes.Store(0)
	}
	return f.bytes.Add(int64(n)) <= forwardRate
}

// Forward makes this node forward relayed datagrams with a session's index, from an address and
// port to the node of a VTEP. It reports false if that node has no direct path, or the limit is
// reached. Call it again within 30 s.
func (s *Switch) Forward(from netip.AddrPort, index uint32, to netip.Addr) bool {
	target, key, now := s.path(to), forwardKey{from, index}, time.Now()
	if target == nil || target.overUDP() == nil {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	old := s.forwardTable()
	if f := old[key]; f != nil && f.to == target {
		f.until.Store(now.Add(forwardTTL).UnixNano())
		return true
	}
	table := maps.Clone(old)
	maps.DeleteFunc(table, func(_ forwardKey, f *forward) bool { return f.until.Load() < now.UnixNano() })
	if len(table) >= maxForwards {
		return false
	}
	if table == nil {
		table = make(map[forwardKey]*forward)
	}
	f := &forward{to: target}
	f.until.Store(now.Add(forwardTTL).UnixNano())
	table[key] = f
	s.forwards.Store(&table)
	return true
}

func (s *Switch) forwardTable() map[forwardKey]*forward {
	if t := s.forwards.Load(); t != nil {
		return *t
	}
	return nil
}

// A relayRoute is the way to a node via a relay over UDP.
type relayRoute struct {
	to      *udp.Addr // of the relay
	indexes []uint32  // of the sessions for which the relay forwards
}

// SetRelay makes datagrams for a VTEP go to a relay's address and port, if their session has one of
// the indexes. If to is not valid, or for other sessions, [Traversal.Relay] gets them.
func (s *Switch) SetRelay(vtep netip.Addr, to netip.AddrPort, indexes []uint32) {
	p := s.path(vtep)
	switch {
	case p == nil:
	case to.IsValid():
		p.relay.Store(&relayRoute{to: udp.NewAddr(to), indexes: indexes})
	default:
		p.relay.Store(nil)
	}
}

// Indexes returns the indexes of the sessions in which this node sends to a VTEP behind NAT.
func (s *Switch) Indexes(vtep netip.Addr) (list []uint32) {
	p := s.path(vtep)
	if p == nil {
		return nil
	}
	for _, peer := range p.node.Load().peers {
		if session := peer.crypto.Sending(); session != nil {
			list = append(list, session.RemoteIndex())
		}
	}
	return list
}

// next returns where datagrams of a session go now: directly to the node, or relayed. to is nil if
// [Traversal.Relay] has to take them.
func (p *path) next(session *crypto.Session) (to *udp.Addr, relayed bool) {
	if direct := p.direct.Load(); direct != nil {
		return direct, false
	}
	if r := p.relay.Load(); r != nil && slices.Contains(r.indexes, session.RemoteIndex()) {
		return r.to, true
	}
	return nil, false
}

// setType sets the type of each datagram in b.
func setType(b []byte, size int, kind byte) {
	for at := 0; at < len(b); at += size {
		b[at] = kind
	}
}

// isRelayed reports whether b is a relayed datagram.
func isRelayed(b []byte) bool { return len(b) >= crypto.Overhead && b[0] == relayedTransport }

// relayedRun returns how many bytes at the start of b belong to relayed datagrams of one session.
func relayedRun(b []byte, size int) int {
	n := 0
	for n < len(b) && isRelayed(b[n:]) && [4]byte(b[n:]) == [4]byte(b) {
		n = min(n+size, len(b))
	}
	return n
}

// relayedDatagrams forwards datagrams of one session to the node that they are for, or opens them if
// that is this one.
func (w *inbound) relayedDatagrams(t *table, b []byte, size int) {
	index := crypto.Index(b)
	f := w.sw.forwardTable()[forwardKey{netip.AddrPortFrom(w.run.from, w.port), index}]
	if f == nil {
		setType(b, size, byte(crypto.Transport))
		w.endRun()
		w.relayed = true
		for len(b) > 0 {
			n := max(min(size, len(b)), sessionRun(b, size))
			w.handle(t, b[:n:n], size)
			b = b[n:]
		}
		w.endRun()
		w.relayed = false
		return
	}
	count, now := (len(b)+size-1)/size, time.Now()
	w.endRun()
	l := &w.sw.strays[w.shard]
	l.wireIn.add(count, len(b))
	to := f.to.overUDP()
	switch {
	case to == nil || now.UnixNano() > f.until.Load():
		l.drop(DropNoRelay, count)
		return
	case !f.allow(len(b), now):
		l.drop(DropQueue, count)
		return
	}
	sent, err := w.tx.sender.SendFlows(to, w.tx.sender.DataPort(), b, size, encap.ECNOuter(w.run.ecn), sendq.Flow(index))
	l.wireOut.add(sent, min(len(b), sent*size))
	w.sw.tapSent(to, b[:min(len(b), sent*size)], size)
	if sent < count {
		l.drop(sendDrop(err), count-sent)
	}
}
