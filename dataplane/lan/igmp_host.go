package lan

import (
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// MaxGroups limits the groups of a host.
const MaxGroups = 1024

// ErrTooManyGroups means that a host has joined more than [MaxGroups] groups. Further groups are not recorded.
var ErrTooManyGroups = errors.New("igmp: too many groups")

const (
	// robustness is how many queries a host may ignore before its memberships expire.
	robustness    = 2
	queryInterval = time.Minute
	// quickInterval is the time between queries to a host that is new, or that may have left a group.
	quickInterval = 500 * time.Millisecond
	// Hosts of version 1 take up to ten seconds to answer, and send no leave.
	memberTimeout = robustness*queryInterval + 15*time.Second
	doubtTimeout  = (robustness + 2) * quickInterval
)

// A Groups has the groups that one host has joined, apart from 224.0.0.0/24, for which hosts need not report. The zero
// value is a host that was not queried yet. All methods are safe for concurrent use.
type Groups struct {
	mu        sync.Mutex
	until     map[netip.Addr]time.Time // when each membership expires
	changed   bool                     // since the last Tick
	queries   int                      // since the start or the last possible leave, up to robustness
	nextQuery time.Time
}

// Learn reads an IGMP message of the host. If tick is true, the caller has to call [Groups.Tick] soon.
func (h *Groups) Learn(message []byte, now time.Time) (tick bool, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	var full error
	err = parse(message, func(group netip.Addr, c change) {
		if !group.IsLinkLocalMulticast() && !h.applyLocked(group, c, now) {
			full = ErrTooManyGroups
		}
	})
	return h.changed || h.queries < robustness, errors.Join(err, full)
}

// applyLocked returns false if there is no room for the group.
func (h *Groups) applyLocked(group netip.Addr, c change, now time.Time) bool {
	until, isMember := h.until[group]
	switch {
	case c == joined && !isMember && len(h.until) == MaxGroups:
		return false
	case c == joined:
		if h.until == nil {
			h.until = make(map[netip.Addr]time.Time)
		}
		h.until[group] = now.Add(memberTimeout)
		h.changed = h.changed || !isMember
	case !isMember:
	case c == left: // no other host is behind the port
		delete(h.until, group)
		h.changed = true
	case until.Sub(now) > doubtTimeout:
		h.until[group], h.queries = now.Add(doubtTimeout), 0
		h.nextQuery = earlier(h.nextQuery, now.Add(quickInterval))
	}
	return true
}

// Tick expires memberships. It reports whether the host has to get an [IGMPQuery] now, whether its groups have changed
// since the last call, and when the next call is due.
func (h *Groups) Tick(now time.Time) (query, changed bool, next time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	query = !now.Before(h.nextQuery)
	if query {
		h.queries = min(h.queries+1, robustness)
		h.nextQuery = now.Add(quickInterval)
		if h.queries == robustness { // all hosts share one wake-up
			h.nextQuery = now.Add(queryInterval - time.Duration(now.UnixNano())%queryInterval)
		}
	}
	changed, next = h.changed, h.nextQuery
	h.changed = false
	for group, until := range h.until {
		if now.Before(until) {
			next = earlier(next, until)
		} else {
			delete(h.until, group)
			changed = true
		}
	}
	return query, changed, next
}

// Groups returns the host's groups, in any order.
func (h *Groups) Groups() []netip.Addr {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Collect(maps.Keys(h.until))
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}
