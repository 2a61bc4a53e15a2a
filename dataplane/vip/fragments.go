package vip

import (
	"encoding/binary"
	"sync"

	"github.com/ovnd/ovnd/encap"
)

// maxFragments is the number of fragmented datagrams that a table follows at the same
// time.
const maxFragments = 64

// fragmentTimeout is how many seconds after the first fragment the others are still
// translated. Linux waits for them as long (ipfrag_time).
const fragmentTimeout = 30

// ipv6Fragment is the number of IPv6's fragment header, ipv6FragmentID the offset
// of its identification (RFC 8200 §4.5).
const (
	ipv6Fragment   = 44
	ipv6FragmentID = encap.IPv6HeaderLen + 4
)

// fragments stores the flows of fragmented datagrams, since only the first fragment has
// ports. Fragments that arrive before the first one wait for it: see reorder.go.
type fragments struct {
	mu         sync.Mutex
	ring       [maxFragments]datagram
	next       int
	early      []earlyFragment // the oldest first
	earlyBytes int
}

// A datagramID has the values that all fragments of a datagram share (RFC 791 §3.2).
type datagramID struct {
	src, dst [2]uint64
	id       uint32
	protocol uint8
}

// A datagram is one whose first fragment has passed.
type datagram struct {
	datagramID
	flow  *flow  // nil: it needs no NAT
	noted uint32 // by the clock of Tables; 0: the slot is empty
}

// identity returns the ID of a fragment's datagram.
func (p *packet) identity() (i datagramID, ok bool) {
	i = datagramID{protocol: p.protocol}
	i.src, i.dst = p.words()
	switch {
	case !p.v6:
		i.id = uint32(binary.BigEndian.Uint16(p.b[4:]))
	case p.b[6] == ipv6Fragment && len(p.b) >= ipv6FragmentID+4:
		i.id = binary.BigEndian.Uint32(p.b[ipv6FragmentID:])
	default:
		return i, false // the fragment header follows other extension headers
	}
	return i, true
}

// note stores the flow of a datagram when its first fragment p was rewritten. The other
// fragments still have the original addresses. sent is true if the client is the
// sender.
func (s *fragments) note(p *packet, f *flow, sent bool) {
	i, ok := p.identity()
	if !ok {
		return
	}
	i.src, i.dst = f.inKey.remote, f.inKey.local
	if sent {
		i.src, i.dst = f.outKey.local, f.outKey.remote
	}
	s.add(f.table, i, f)
}

// add stores the flow of a datagram, or nil, and releases the fragments that wait for it.
func (s *fragments) add(t *Table, id datagramID, f *flow) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.addLocked(datagram{id, f, t.tables.clock.Load()})
	s.releaseLocked(t, id)
}

func (s *fragments) addLocked(d datagram) {
	s.ring[s.next] = d
	s.next = (s.next + 1) % maxFragments
}

// findLocked returns the flow of a datagram, or nil. known is false if its first fragment
// has not passed.
func (s *fragments) findLocked(id datagramID, now uint32) (f *flow, known bool) {
	for n := range maxFragments { // newest first
		d := &s.ring[(s.next-1-n+2*maxFragments)%maxFragments]
		if d.noted == 0 || now > d.noted+fragmentTimeout {
			break
		}
		if d.datagramID == id {
			return d.flow, true
		}
	}
	return nil, false
}

// fragmentOut handles a fragment from the sandbox that is not the first. A kernel sends
// them in order.
func (t *Table) fragmentOut(p *packet) Verdict {
	id, ok := p.identity()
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
	id, ok := p.identity()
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
	case !known && p.protocol == encap.ProtocolUDP && t.udp.Load() > 0 && s.holdLocked(id, frame, now):
		return Consumed
	}
	return Pass
}

// passIn handles a packet for the sandbox that has ports and belongs to no flow.
func (t *Table) passIn(p *packet) Verdict {
	if !p.more || p.protocol != encap.ProtocolUDP {
		return Pass
	}
	if id, ok := p.identity(); ok {
		t.fragments.add(t, id, nil)
	}
	return Pass
}
