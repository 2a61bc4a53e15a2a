package vip

import (
	"sync"

	"github.com/ovnd/ovnd/encap"
)

// maxFragments is the number of fragmented datagrams that a table follows at the same
// time.
const maxFragments = 64

// fragmentTimeout is how many seconds after the first fragment the others are still
// translated. Linux waits for them as long (ipfrag_time).
const fragmentTimeout = 30

// A fragmentRing remembers a value for each of the latest fragmented datagrams, since only the first fragment has
// ports. The zero value is empty.
type fragmentRing[T any] struct {
	ids    [maxFragments]key // see [flowtrack.Parsed.DatagramKey]
	values [maxFragments]T
	newest int
}

func (r *fragmentRing[T]) add(id key, value T) {
	r.newest = (r.newest + 1) % maxFragments
	r.ids[r.newest], r.values[r.newest] = id, value
}

// find returns the value of a datagram. If the ring lacks it, ok is false, and the value is that of the newest one.
func (r *fragmentRing[T]) find(id key) (value T, ok bool) {
	for age := range maxFragments {
		if i := (r.newest - age + maxFragments) % maxFragments; r.ids[i] == id {
			return r.values[i], true
		}
	}
	return r.values[r.newest], false
}

// fragments stores the flows of fragmented datagrams. Fragments that arrive before the first one wait for it: see
// reorder.go.
type fragments struct {
	mu         sync.Mutex
	ring       fragmentRing[datagram]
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
	s.ring.add(id, datagram{f, t.tables.clock.Load()})
	s.releaseLocked(t, id)
}

// findLocked returns the flow of a datagram, or nil. known is false if its first fragment
// has not passed.
func (s *fragments) findLocked(id key, now uint32) (f *flow, known bool) {
	d, ok := s.ring.find(id)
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
	f.toBackend.apply(p, true)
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
		f.toClient.apply(p, false)
		return Translated
	case !known && p.Protocol == encap.ProtocolUDP && t.udp.Load() > 0 && s.holdLocked(id, frame, now):
		return Consumed
	}
	return Pass
}
