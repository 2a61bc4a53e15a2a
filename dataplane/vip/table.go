package vip

import (
	"net/netip"
	"sync"
	"sync/atomic"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// A Table holds the flows of one port. All methods are safe for concurrent use.
type Table struct {
	tables *Tables
	owner  any
	// endpoint identifies the table's flows in the flow file.
	endpoint uint64
	index    atomic.Pointer[index]
	live     atomic.Int32 // flows
	udp      atomic.Int32 // UDP flows
	moved    atomic.Int32 // direct flows with another source port, see outClash
	// recentUDP records when the sandbox last sent datagrams to endpoints. nil: never.
	recentUDP atomic.Pointer[recentUDP]
	fragments *fragments

	mu     sync.Mutex // held by writers
	closed bool
}

// Live reports whether the table has flows. If not, In has nothing to do.
func (t *Table) Live() bool { return t.live.Load() != 0 }

// Close ends all flows. The table accepts no new ones.
func (t *Table) Close() {
	t.tables.mu.Lock()
	delete(t.tables.tables, t)
	t.tables.mu.Unlock()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
	t.index.Load().each(t.release)
	t.index.Store(nil)
}

// Each calls f for each flow, with the client's and the backend's end as packets on the wire have them.
func (t *Table) Each(f func(protocol uint8, client, backend netip.AddrPort)) {
	t.index.Load().each(func(one *flow) {
		f(one.inKey.Protocol, one.inKey.Local(), one.inKey.Remote())
	})
}

func (t *Table) find(k *key) *flow { return t.index.Load().find(k, k.Hash(t.tables.seed)) }

// Out handles a super-packet from the port's sandbox: ip in frame, behind its
// metadata. b is the balancer of the VIP that it goes to, nil for any other
// destination; known then says whether that is an endpoint. Out may rewrite the
// packet.
func (t *Table) Out(frame []byte, ip encap.IP, b Balancer, known bool) Verdict {
	var p packet
	p.IP = ip
	p.readMeta(frame)
	switch {
	case p.FragmentOffset != 0:
		return t.fragmentOut(&p)
	case !p.HasPorts():
		return t.icmpOut(&p)
	}
	var k key
	k.SetPacket(&p.Parsed, flowtrack.Out)
	k.Tag = outward
	if b == nil && known {
		return t.outDirect(frame, &p, &k)
	}
	f := t.find(&k)
	switch {
	case f != nil && b != nil && !k.IsTCP() && releases(f.backend, f.state.Load()&replied != 0): // without b, no new flow could follow
		t.retire(f)
	case f != nil:
		return t.outFlow(f, frame, &p, b)
	case b == nil:
		return Pass // the address is no longer a VIP
	}
	return t.newFlow(frame, &p, &k, b)
}

// outFlow handles a client's packet of an existing flow.
func (t *Table) outFlow(f *flow, frame []byte, p *packet, b Balancer) Verdict {
	if p.Protocol == encap.ProtocolTCP {
		if p.IsSYN() {
			if v, done := t.outSYN(f, frame, p, b); done {
				return v
			}
		} else {
			f.track(p, f.acked.Load(), finOut, &f.outEnd)
		}
		if ack := p.TCP().Ack(); f.ack.Load() != ack {
			f.ack.Store(ack)
		}
		if !f.unacked.Load() && (p.DataLen() > 0 || p.TCP().Flags()&encap.TCPFlagFIN != 0) { // not a keepalive
			f.unacked.Store(true)
		}
	}
	f.touch()
	f.translate(p, &f.toBackend, flowtrack.Dst)
	return Translated
}

// outSYN handles a client's SYN on an existing flow. done is false if it goes to
// the flow's backend.
func (t *Table) outSYN(f *flow, frame []byte, p *packet, b Balancer) (v Verdict, done bool) {
	if p.TCP().Seq() == f.isn {
		if f.backend == nil || f.state.Load()&^finOut != 0 {
			return Pass, false // it has answered
		}
		return t.repeatedSYN(f, frame, p)
	}
	// The client uses its port for another connection, so the old one is over.
	k := f.outKey
	t.end(f)
	if b == nil {
		return t.outDirect(frame, p, &k), true
	}
	return t.newFlow(frame, p, &k, b), true
}

// newFlow creates a flow to a VIP from its first packet.
func (t *Table) newFlow(frame []byte, p *packet, k *key, b Balancer) Verdict {
	tcp := p.Protocol == encap.ProtocolTCP
	if tcp && !p.startsConnection() {
		return Pass
	}
	a := b.Begin(p.Protocol, k.Local(), k.Remote()) // takes the balancer's locks, so before t.mu
	if a == nil {
		return Pass
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.find(k) // another worker may have created it
	if f == nil {
		if t.closed || !t.tables.reserve(t, tcp) {
			return Pass
		}
		f = t.selectBackend(frame, p, k, a)
		if f == nil {
			t.tables.release(t, tcp)
			return Pass
		}
		t.insert(f)
	}
	f.translate(p, &f.toBackend, flowtrack.Dst)
	return Translated
}

// insert adds f, for which room was reserved. t.mu is held.
func (t *Table) insert(f *flow) {
	x := t.index.Load()
	if x == nil {
		x = newIndex(minBuckets)
	}
	x = x.grown()
	x.add(f.inKey, f.inHash, f)
	x.add(f.outKey, f.outHash, f)
	t.index.Store(x)
	t.tables.store.add(f)
	if f.backend == nil {
		t.moved.Add(1)
	}
}

// replace replaces f by next. t.mu is held.
func (t *Table) replace(f, next *flow) {
	t.tables.store.remove(f)
	t.insert(next)
	t.unlink(f)
	f.dropped = true // next has its room
	f.set(ended)
}

func (t *Table) unlink(f *flow) {
	if x := t.index.Load(); x != nil {
		x.remove(&f.outKey, f.outHash, f)
		x.remove(&f.inKey, f.inHash, f)
	}
}

// remove removes f, unless it was removed before. t.mu is held.
func (t *Table) remove(f *flow) {
	if !f.dropped {
		t.unlink(f)
		t.release(f)
	}
}

// release ends f and returns its room. The caller removes it from the index. t.mu
// is held.
func (t *Table) release(f *flow) {
	f.dropped = true
	t.tables.store.remove(f)
	if was := f.state.Or(ended); f.backend == nil {
		t.moved.Add(-1)
	} else if was&open != 0 {
		f.backend.Closed()
	}
	t.tables.release(t, f.outKey.IsTCP())
}

// end is remove for callers without t.mu.
func (t *Table) end(f *flow) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.remove(f)
}
