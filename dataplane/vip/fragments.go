package vip

import (
	"sync"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// fragmentTimeout is how many seconds after the first fragment the others are still
// translated. Linux waits for them as long (ipfrag_time).
const fragmentTimeout = 30

// fragments stores the flows of fragmented datagrams. Fragments that arrive before the first one wait for it: see
// reorder.go.
type fragments struct {
	mu         sync.Mutex
	ring       flowtrack.Fragments[datagram]
	early      []earlyFragment // the oldest first
	earlyBytes int
}

// A datagram is one whose first fragment has passed.
type datagram struct {
	flow  *flow  // nil: it needs no NAT
	noted uint32 // by the clock of Tables
}

// noteFirstFragment stores the flow of a datagram, or nil, and releases the fragments that wait for it. p is not
// rewritten yet.
func (t *Table) noteFirstFragment(p *packet, f *flow) {
	id, ok := p.DatagramKey()
	if !ok {
		return
	}
	s := t.fragments
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ring.Add(id, datagram{f, t.tables.clock.Load()})
	s.releaseLocked(t, id)
}

// findLocked returns the flow of a datagram, or nil. known is false if its first fragment
// has not passed.
func (s *fragments) findLocked(id key, now uint32) (f *flow, known bool) {
	d, ok := s.ring.Find(id)
	if !ok || now > d.noted+fragmentTimeout {
		return nil, false
	}
	return d.flow, true
}

// fragmentOut handles a fragment from the sandbox that is not the first. A kernel sends
// them in order.
func (t *Table) fragmentOut(p *packet) Verdict {
	id, ok := p.DatagramKey()
	if !ok || t.live.Load() == 0 {
		return Pass
	}
	s := t.fragments
	s.mu.Lock()
	defer s.mu.Unlock()
	f, _ := s.findLocked(id, t.tables.clock.Load())
	if f == nil {
		return Pass
	}
	f.toBackend.Apply(&p.Parsed, flowtrack.Dst)
	return Translated
}

// fragmentIn handles a fragment for the sandbox that is not the first. frame is p with
// its metadata.
func (t *Table) fragmentIn(frame []byte, p *packet) Verdict {
	id, ok := p.DatagramKey()
	if !ok {
		return Pass
	}
	s, now := t.fragments, t.tables.clock.Load()
	s.mu.Lock()
	defer s.mu.Unlock()
	f, known := s.findLocked(id, now)
	switch {
	case f != nil:
		f.toClient.Apply(&p.Parsed, flowtrack.Src)
		return Translated
	case !known && p.Protocol == encap.ProtocolUDP && t.udp.Load() > 0 && s.holdLocked(id, frame, now):
		return Consumed
	}
	return Pass
}
