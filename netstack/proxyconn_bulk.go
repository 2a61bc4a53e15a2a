package netstack

import "sync"

const (
	// loopBytes is the level of a [bulkMeter] at which a connection leaves the loop.
	loopBytes = 64 << 10
	// bulkLevel is the highest level. The connection returns to the loop at 0, so after at least 16 messages.
	bulkLevel = 2 * loopBytes
	// messageCredit is the number of bytes by which each message lowers the level. A request and its answer may have twice
	// as many together.
	messageCredit = 8 << 10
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
	m.level, m.last = min(max(m.level+n, 0), bulkLevel), d
	return m.level
}

// fill sets the highest level.
func (m *bulkMeter) fill() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.level = bulkLevel
}
