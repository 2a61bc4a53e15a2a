package directory

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
)

// GuestSuffix ends the name of each endpoint that a manager opens for a guest: HOST.KEY.guest, or
// SERVICE.HOST.guest in a service's place.
const GuestSuffix = ".guest"

// IsGuest reports whether a guest has chosen the endpoint's Name and TaskAliases.
func (ep *Endpoint) IsGuest() bool {
	rest, ok := strings.CutSuffix(ep.Name, GuestSuffix)
	return ok && strings.Contains(rest, ".")
}

// MovingID returns a new ID for an endpoint that moves between nodes with its connections, as a guest's does between
// managers. Each node needs an ID of its own, because the ID is the key of its gossip records. Later IDs are smaller,
// so the latest node gets the address, even while gossip still has the records of a dead one. previous is the ID that has
// the address now, or "": its node's clock may be ahead.
func MovingID(stable, previous string, now time.Time) string {
	order := uint64(math.MaxInt64 - max(now.UnixNano(), 0))
	if last, err := strconv.ParseUint(strings.TrimPrefix(previous, stable+"@"), 16, 64); err == nil {
		order = min(order, last-1)
	}
	return fmt.Sprintf("%s@%016x", stable, order)
}

// YieldingID returns an ID that sorts after all ordinary ones, so its endpoint loses a conflict over an address.
func YieldingID(id string) string { return yieldingPrefix + id }

const yieldingPrefix = "~"

// IsYielding reports whether an ID is one of [YieldingID].
func IsYielding(id string) bool { return strings.HasPrefix(id, yieldingPrefix) }

// StableID returns the part of an endpoint's ID that stays when the endpoint moves. Load balancers know a backend by it.
func StableID(id string) string {
	stable, _, _ := strings.Cut(id, "@")
	return stable
}
