package crypto

import (
	"bytes"
	"encoding/binary"
	"slices"
	"time"
)

// A stamp is the time in an initiation: seconds since 1970 (8 bytes) and
// nanoseconds (4), big endian, so that the order of stamps is that of their bytes.
type stamp [12]byte

func stampOf(t time.Time) (s stamp) {
	binary.BigEndian.PutUint64(s[:], uint64(t.Unix()))
	binary.BigEndian.PutUint32(s[8:], uint32(t.Nanosecond()))
	return s
}

func (s stamp) after(t stamp) bool { return bytes.Compare(s[:], t[:]) > 0 }

// A stamper returns strictly increasing stamps. They advance with the monotonic clock if the wall clock is set
// back. They follow the wall clock's jumps ahead, so that a machine that was reverted to a snapshot gets past the
// stamps that it has sent since.
type stamper struct {
	read time.Time // the clock at the last stamp
	last time.Time
}

func (s *stamper) next(now time.Time) stamp {
	if s.read.IsZero() {
		s.last = now.Round(0)
	} else {
		s.last = s.last.Add(max(now.Sub(s.read), now.Round(0).Sub(s.read.Round(0)), 1))
	}
	s.read = now
	return stampOf(s.last)
}

// maxStaticKeys is how many static keys of one node are remembered. A node makes a new one at each
// start.
const maxStaticKeys = 1024

// A stampTable stores the greatest stamp of each member's static key, so that an initiation is
// answered once. Stamps are never compared across restarts, where a clock may have gone back: an
// initiation to an earlier run of this node does not decrypt, and an earlier run of the sender had
// another static key.
type stampTable struct {
	greatest map[[32]byte]stamp
	keys     map[string][][32]byte // by node, oldest first
}

func newStampTable() stampTable {
	return stampTable{greatest: make(map[[32]byte]stamp), keys: make(map[string][][32]byte)}
}

// fresh reports whether s is later than all stamps seen for this static key.
func (t *stampTable) fresh(static [32]byte, s stamp) bool {
	seen, known := t.greatest[static]
	return !known || s.after(seen)
}

// enter stores the stamp of an initiation from a verified member.
func (t *stampTable) enter(node string, static [32]byte, s stamp) {
	if _, known := t.greatest[static]; !known {
		keys := t.keys[node]
		if len(keys) >= maxStaticKeys {
			delete(t.greatest, keys[0])
			keys = slices.Delete(keys, 0, 1)
		}
		t.keys[node] = append(keys, static)
	}
	t.greatest[static] = s
}

// forget removes all stamps of a node. Call it only for revoked nodes.
func (t *stampTable) forget(node string) {
	for _, k := range t.keys[node] {
		delete(t.greatest, k)
	}
	delete(t.keys, node)
}
