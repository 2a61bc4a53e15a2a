package vip

import (
	"sync/atomic"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// After NAT, a flow to a VIP may have the same addresses and ports as a flow that the
// client has with the backend directly. This file keeps them apart.

// recentUDP holds values of [Tables]' clock, by the hash of a flow's key.
type recentUDP [4096]atomic.Uint32

// outDirect handles a packet to an endpoint. It is translated only if its flow
// would equal one to a VIP.
func (t *Table) outDirect(frame []byte, p *packet, k *key) Verdict {
	tcp := p.Protocol == encap.ProtocolTCP
	same := *k
	same.Tag = inward
	hash := same.Hash(t.tables.seed)
	if !tcp {
		t.noteUDP(hash)
	}
	if t.live.Load() == 0 {
		return Pass
	}
	if t.moved.Load() > 0 {
		if f := t.find(k); f != nil {
			return t.outFlow(f, frame, p, nil)
		}
	}
	if tcp && !p.IsSYN() {
		return Pass
	}
	if f := t.index.Load().find(&same, hash); f != nil {
		return t.outClash(f, p, k)
	}
	return Pass
}

// outClash handles a new direct flow whose addresses equal those of VIP flow f
// after NAT. The new flow gets another source port.
func (t *Table) outClash(f *flow, p *packet, k *key) Verdict {
	if f.state.Load()&ended != 0 || f.timeout() == flowtrack.ClosedTimeout {
		t.end(f)
		return Pass
	}
	tcp := k.IsTCP()
	t.mu.Lock()
	defer t.mu.Unlock()
	g := t.find(k)
	if g == nil {
		if t.closed || !t.tables.reserve(t, tcp) {
			return Full
		}
		client, to := k.Local(), k.Remote()
		from, ok := t.sourcePort(client, to, k.Protocol, true)
		if !ok {
			t.tables.release(t, tcp)
			return Full
		}
		g = &flow{table: t, outKey: *k}
		g.setNAT(client, to, from, to)
		if tcp {
			g.isn = p.TCP().Seq()
		} else {
			g.state.Store(open)
		}
		g.lastSeen.Store(t.tables.clock.Load())
		t.insert(g)
	}
	g.translate(p, &g.toBackend, flowtrack.Dst)
	return Translated
}

// noteUDP records that the sandbox sends datagrams to an endpoint. hash is that of the
// key of the answers. If two flows have the same hash they seem more recent than they
// are, never less.
func (t *Table) noteUDP(hash uint32) {
	h := t.recentUDP.Load()
	if h == nil {
		t.recentUDP.CompareAndSwap(nil, new(recentUDP))
		h = t.recentUDP.Load()
	}
	at, now := &h[hash%uint32(len(h))], t.tables.clock.Load()
	if at.Load() != now {
		at.Store(now)
	}
}

// sentRecently reports whether the sandbox may have such a flow.
func (t *Table) sentRecently(hash uint32) bool {
	h := t.recentUDP.Load()
	if h == nil {
		return false
	}
	at := h[hash%uint32(len(h))].Load()
	return at != 0 && t.tables.clock.Load()-at <= flowtrack.AnsweredTimeout
}
