package crypto

import (
	"crypto/rand"
	"encoding/binary"
	"maps"
	"slices"
)

// This file maintains the engine's table of sessions by index.

// addLocked adds a new session, and closes the oldest ones beyond the limit. The caller holds the lock.
func (e *Engine) addLocked(s *Session) {
	p := s.peer
	table := maps.Clone(*e.receiving.Load())
	table[s.local] = s
	e.receiving.Store(&table)
	p.sessions = slices.Insert(p.sessions, 0, s)
	for i := len(p.sessions) - 1; i > 0 && len(p.sessions) > maxSessions; i-- {
		if old := p.sessions[i]; old != p.sending.Load() {
			e.dropLocked(old)
		}
	}
}

// dropLocked closes and removes one of a peer's sessions. The caller holds the lock.
func (e *Engine) dropLocked(s *Session) {
	s.close()
	p := s.peer
	i := slices.Index(p.sessions, s)
	p.sessions = slices.Delete(p.sessions, i, i+1)
	if s.pending.Load() {
		e.halfOpen--
	}
	table := maps.Clone(*e.receiving.Load())
	delete(table, s.local)
	e.receiving.Store(&table)
	if p.sending.Load() == s {
		i = slices.IndexFunc(p.sessions, func(s *Session) bool { return !s.pending.Load() && !s.closed.Load() })
		if i < 0 {
			p.sending.Store(nil)
		} else {
			p.sending.Store(p.sessions[i])
		}
	}
}

// newIndexLocked returns an unused index other than 0. Only the engine's goroutine calls it, so the index
// stays free until used. The caller holds the lock.
func (e *Engine) newIndexLocked() uint32 {
	var b [4]byte
	for {
		_, _ = rand.Read(b[1:]) // never fails
		i := binary.BigEndian.Uint32(b[:])
		if i != 0 && e.initiated[i] == nil && e.Receiving(i) == nil {
			return i
		}
	}
}
