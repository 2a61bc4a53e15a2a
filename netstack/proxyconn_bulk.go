package netstack

import "sync"

const (
	// loopBytes is the highest level of a [bulkMeter], at which a connection leaves the loop. It returns at 0, so after
	// at least 32 messages.
	loopBytes = 64 << 10
	// messageCredit is the number of bytes by which each message lowers the level. A request and its answer may have twice
	// as many together. Hundreds of connections with larger ones would make each turn of the loop long.
	messageCredit = 2 << 10
	// smallMessage is the size in bytes up to which data is a message although it answers nothing. Full segments are larger.
	smallMessage = 1 << 10
)

// A direction is one of the two of a [hostPair].
type direction bool

const (
	toSocket direction = true
	toStack  direction = false
)

// A bulkMeter tells bulk data from an exchange of messages. It is a leaky bucket: bytes fill it, and messages drain it.
// A message is the data of one read, if that is small or follows data of the other direction.
//
// Time does not drain the bucket, because a thousand slow downloads need more than one core too.
type bulkMeter struct {
	mu    sync.Mutex
	level int
	last  direction
}

// record counts the n bytes of one read, and returns the new level.
func (m *bulkMeter) record(n int, d direction) (level int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if n == 0 {
		return m.level
	}
	if n <= smallMessage || d != m.last {
		n -= messageCredit
	}
	m.level, m.last = min(max(m.level+n, 0), loopBytes), d
	return m.level
}

// fill sets the highest level.
func (m *bulkMeter) fill() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.level = loopBytes
}
