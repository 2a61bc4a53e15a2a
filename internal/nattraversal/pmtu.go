package nattraversal

import (
	"slices"
	"time"
)

/* The MTU of one route

A path may drop large datagrams without any ICMP error, so the node measures the MTU with probes: padded pings that
must not be fragmented. Traversal.keep sends them in rounds. The state decides which sizes a round probes:

	unknown     size == 0   the limit: the largest size that is of use
	confirmed   size != 0   that size, every confirmInterval
	searching   high != 0   up to searchWidth sizes above low, up to high; size keeps its earlier value

In the first two states an answer confirms the size, and maxProbes losses in a row start a search between minDatagram
and that size. A confirmed size below the limit starts a search upwards every raiseInterval.

Each round of a search raises low to the largest size that was answered, and lowers high below the next size that it
has probed. When the two meet, that is the new size. A search repeats no lost probe, so random loss can leave the size
too small until the next search upwards. */

// Datagram packetization layer path MTU discovery (RFC 8899). Sizes are bytes of UDP payload.
const (
	// minDatagram is MIN_PLPMTU. It is used without proof, and routers may fragment it.
	minDatagram = 640
	// maxProbes is MAX_PROBES: the lost probes after which a size counts as too large.
	maxProbes = 3
	// searchWidth is the number of sizes that a round of the search probes at once.
	searchWidth = 6
	// confirmInterval is the time between probes of the current size, which detect a black
	// hole (section 4.3).
	confirmInterval = 2 * time.Second
	// raiseInterval is PMTU_RAISE_TIMER: the time between searches for a larger size.
	raiseInterval = time.Minute
	// probeGrace is how long a probe's answer may lag behind that of the small ping after it.
	probeGrace = 60 * time.Millisecond
)

// A pmtu finds the largest datagram that a route carries. It works in rounds: probes, and a small
// ping behind them. Unanswered probes count only if that ping is answered, so that an outage is not
// taken for a narrow path.
type pmtu struct {
	size int // confirmed; 0: not known yet

	low, high int // of a search: low passes, and more than high does not; 0: no search
	losses    int // of consecutive probes of one size, outside a search
	confirmAt time.Time
	raiseAt   time.Time

	round     []int // sizes, ascending; nil: no round is under way
	sent      time.Time
	largest   int       // of the round's sizes that were answered
	witnessed time.Time // when a ping that followed the probes was answered
}

// due reports whether the next round should begin.
func (m *pmtu) due(now time.Time) bool { return m.round == nil && !now.Before(m.confirmAt) }

// busy reports whether a round is under way, or another one follows at once.
func (m *pmtu) busy(now time.Time) bool { return m.round != nil || m.due(now) }

// begin starts a round and returns the sizes to probe. No size above limit is of use.
func (m *pmtu) begin(limit int, now time.Time) []int {
	limit = max(limit, minDatagram)
	m.size = min(m.size, limit)
	if m.high > limit {
		m.low, m.high = 0, 0
	}
	confirmed := m.high == 0 && m.size != 0 && m.losses == 0
	if confirmed && m.size < limit && !now.Before(m.raiseAt) {
		m.low, m.high = m.size, limit
	}
	switch {
	case m.high != 0:
		m.round = spread(m.low, m.high)
	case m.size != 0:
		m.round = []int{m.size}
	default:
		m.round = []int{limit}
	}
	m.sent, m.largest, m.witnessed = now, 0, time.Time{}
	return m.round
}

// spread returns up to searchWidth sizes above low, evenly up to high.
func spread(low, high int) (sizes []int) {
	for i := 1; i <= searchWidth; i++ {
		sizes = append(sizes, low+((high-low)*i+searchWidth-1)/searchWidth)
	}
	return slices.Compact(sizes)
}

// answered records the answer to a ping of a size (0: a small one) that was sent at a time.
func (m *pmtu) answered(size int, sent, now time.Time) {
	if m.round == nil || sent.Before(m.sent) {
		return
	}
	m.largest = max(m.largest, size)
	if size == 0 && m.witnessed.IsZero() {
		m.witnessed = now
	}
	if m.largest == m.round[len(m.round)-1] {
		m.conclude(now)
	}
}

// expire ends a round whose remaining probes are overdue.
func (m *pmtu) expire(rtt time.Duration, now time.Time) {
	switch {
	case m.round == nil:
	case !m.witnessed.IsZero() && now.Sub(m.witnessed) >= probeGrace+rtt/2:
		m.conclude(now)
	case now.Sub(m.sent) >= pingLifetime:
		m.round = nil // the route has not answered at all
	}
}

// conclude draws the consequences of a round.
func (m *pmtu) conclude(now time.Time) {
	sizes := m.round
	m.round = nil
	if m.high != 0 {
		m.narrow(sizes, now)
		return
	}
	if m.largest != 0 {
		m.size, m.losses, m.confirmAt = m.largest, 0, now.Add(confirmInterval)
		return
	}
	m.losses++
	if m.losses == maxProbes {
		m.low, m.high, m.losses = minDatagram, sizes[0], 0
		m.narrow(nil, now)
	}
}

// narrow continues the search after a round. The size changes only at its end, because senders
// remember every MTU that they are told.
func (m *pmtu) narrow(sizes []int, now time.Time) {
	m.low = max(m.low, m.largest)
	if i := slices.IndexFunc(sizes, func(size int) bool { return size > m.low }); i >= 0 {
		m.high = sizes[i] - 1
	}
	if m.low >= m.high {
		m.size, m.low, m.high = m.low, 0, 0
		m.confirmAt, m.raiseAt = now.Add(confirmInterval), now.Add(raiseInterval)
	}
}

// interrupt gives up a round or search, and keeps the size.
func (m *pmtu) interrupt() { *m = pmtu{size: m.size, raiseAt: m.raiseAt} }
