package udpflow

import (
	"net/netip"
	"time"
)

/* Which flow makes room

A table compares a few random flows, as netfilter does, and sorts them into three kinds. The most numerous kind loses
the flow that was silent for longest. So a flood of unanswered datagrams evicts its own kind, and so do the remains
of DNS queries, or of sessions that have ended. A strict order of the kinds would fail in one of these cases: if
streams always came last, the dead ones would fill the table, and no new flow would live long enough to become one.

The kinds have weights, because evicting a finished exchange costs nothing. */

// A kind is what a flow seems to be.
type kind int

const (
	finished kind = iota // an exchange that has ended with an answer
	waiting              // an exchange that waits for an answer
	stream               // it has lasted for streamAge
	kinds
)

var weights = [kinds]int{finished: 4, waiting: 2, stream: 1}

const (
	// streamAge is longer than a resolver's exchange of A and AAAA.
	streamAge = 5 * time.Second
	// minStreamIdle is how long a stream must be silent before another flow to its port can evict it.
	minStreamIdle = 2 * time.Second
	// sampleSize is the number of flows to compare. If the victim is not a finished exchange, the search goes on
	// to maxSampleSize.
	sampleSize, maxSampleSize = 32, 128
)

func (a *Activity) isStream() bool { return a.last.Load()-a.first.Load() >= int64(streamAge) }

func (a *Activity) kind() kind {
	switch {
	case a.isStream():
		return stream
	case a.serverIsLast.Load():
		return finished
	}
	return waiting
}

// A sample has the number of flows of each kind, and for each kind the flow that has been idle longest.
type sample[K comparable] struct {
	size  int
	kinds [kinds]struct {
		weight int
		oldest K
		last   int64
	}
}

func (s *sample[K]) add(key K, a *Activity) {
	k, last := a.kind(), a.last.Load()
	of := &s.kinds[k]
	if of.weight == 0 || last < of.last {
		of.oldest, of.last = key, last
	}
	of.weight += weights[k]
	s.size++
}

// heaviest returns the kind that loses a flow. With force, a stream in use may be evicted. ok is false if no flow may
// be evicted.
func (s *sample[K]) heaviest(force bool) (chosen kind, ok bool) {
	for k := range kinds {
		of := &s.kinds[k]
		inUse := k == stream && !force && time.Since(time.Unix(0, of.last)) < minStreamIdle
		if of.weight > 0 && !inUse && (!ok || of.weight > s.kinds[chosen].weight) {
			chosen, ok = k, true
		}
	}
	return chosen, ok
}

// chooseLocked returns the flow to evict among those that match. With force, the victim may be a stream in use.
func (t *Table[K, F]) chooseLocked(match func(K) bool, force bool) (victim K, ok bool) {
	var s sample[K]
	for key, f := range t.flows { // Go iterates in random order
		if !match(key) {
			continue
		}
		if s.add(key, f.activity()); s.size%sampleSize == 0 {
			if k, ok := s.heaviest(force); ok && k == finished || s.size == maxSampleSize {
				break
			}
		}
	}
	k, ok := s.heaviest(force)
	return s.kinds[k].oldest, ok
}

// makeRoomLocked chooses the flow to evict for a new flow with key, if the table or the client's share is full.
func (t *Table[K, F]) makeRoomLocked(key K) (victim K, evict bool, err error) {
	if t.closed {
		return victim, false, ErrClosed
	}
	client := t.client(key)
	ownFull := t.cfg.ClientOf != nil && t.perClient[client] >= Share(t.cfg.Limit)
	if !ownFull && len(t.flows) < t.cfg.Limit {
		return victim, false, nil
	}
	match := func(k K) bool { return !ownFull || t.client(k) == client } // skips at most a third of the table
	if victim, evict = t.chooseLocked(match, false); !evict && t.isMinorPortLocked(key) {
		victim, evict = t.chooseLocked(match, true)
	}
	if !evict {
		return victim, false, ErrFull
	}
	return victim, true, nil
}

// isMinorPortLocked reports whether another port seems to have more than twice as many flows as the port of key.
func (t *Table[K, F]) isMinorPortLocked(key K) bool {
	if t.cfg.PortOf == nil {
		return false
	}
	ports, seen := make(map[netip.AddrPort]int), 0
	for k := range t.flows {
		port := t.cfg.PortOf(k)
		// The margin keeps the first few flows of the sample from deciding by chance.
		if ports[port]++; port != t.cfg.PortOf(key) && ports[port] > 2*ports[t.cfg.PortOf(key)]+sampleSize/2 {
			return true
		}
		if seen++; seen == maxSampleSize {
			break
		}
	}
	return false
}

// evict implements member.
func (t *Table[K, F]) evict(force bool) bool {
	t.mu.Lock()
	key, ok := t.chooseLocked(func(K) bool { return true }, false)
	if !ok && force {
		key, ok = t.chooseLocked(func(K) bool { return true }, true)
	}
	if !ok {
		t.mu.Unlock()
		return false
	}
	f := t.flows[key]
	t.removeLocked(key)
	t.evicted.Add(1)
	t.mu.Unlock()
	f.Close()
	return true
}
