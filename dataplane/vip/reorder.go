package vip

import (
	"bytes"
	"slices"
)

// Only the first fragment of a datagram tells whether it answers a flow to a VIP. So a
// table with UDP flows holds the fragments that overtake it. The switch delivers them
// again, and they pass [Table.In] a second time.

const (
	// Limits of the fragments that a table holds. Further ones pass unchanged.
	maxEarly      = 128
	maxEarlyBytes = 256 << 10
	// earlyTimeout is how many seconds a fragment waits. Then it passes unchanged.
	earlyTimeout = 1
)

// An earlyFragment waits for the first fragment of its datagram.
type earlyFragment struct {
	id    key
	frame []byte // with its metadata
	since uint32 // by the clock of Tables
}

// A releasedFragment is on its way to the sandbox of a table's owner.
type releasedFragment struct {
	owner any
	frame []byte
}

// holdLocked keeps a copy of a fragment. It returns false if there is no room.
func (s *fragments) holdLocked(id key, frame []byte, now uint32) bool {
	if len(s.early) == maxEarly || s.earlyBytes+len(frame) > maxEarlyBytes {
		return false
	}
	s.early = append(s.early, earlyFragment{id, bytes.Clone(frame), now})
	s.earlyBytes += len(frame)
	return true
}

// releaseLocked queues a job for each fragment of a datagram. If the queue is full, the
// fragment waits for its timeout.
func (s *fragments) releaseLocked(t *Table, id key) {
	s.early = slices.DeleteFunc(s.early, func(e earlyFragment) bool {
		if e.id != id {
			return false
		}
		select {
		case t.tables.jobs <- Job{early: &releasedFragment{t.owner, e.frame}}:
			s.earlyBytes -= len(e.frame)
			return true
		default:
			return false
		}
	})
}

func (s *fragments) holdsAny() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.early) > 0
}

// takeOverdue returns a fragment that has waited too long, or nil. The table will not
// hold it again.
func (s *fragments) takeOverdue(now uint32) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.early) == 0 || now <= s.early[0].since+earlyTimeout {
		return nil
	}
	e := s.early[0]
	s.early = slices.Delete(s.early, 0, 1)
	s.earlyBytes -= len(e.frame)
	if _, known := s.findLocked(e.id, now); !known {
		s.ring.Add(e.id, datagram{noted: now})
	}
	return e.frame
}
