package gateway

import (
	"maps"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"
	"golang.org/x/time/rate"

	"github.com/ovnd/ovnd/internal/tcp/serving"
)

// Limits of what strangers and guests can make a manager do. docs/reference/security.md lists them.
const (
	// Connections that have not said hello yet: in all, from one address, and for how long.
	maxPending       = 256
	maxPendingOfAddr = 64
	helloTimeout     = 10 * time.Second
	// maxSessions limits the connected guests of a manager, and maxGuests those of the swarm whose access
	// has not ended.
	maxSessions = 4096
	maxGuests   = 10_000
	// maxLimiters is the number of addresses, guests or invitations whose rates are remembered.
	maxLimiters = 2 * maxSessions
)

// Rates a second, and bursts.
var (
	handshakeRate     = limit{500, 1000}
	addrHandshakeRate = limit{100, 400}
	joinRate          = limit{50, 400} // new guests of one invitation
	connectRate       = limit{2, 20}   // of one guest
	requestRate       = limit{20, 300} // of one guest; further ones wait
)

type limit struct {
	rate  rate.Limit
	burst int
}

func (l limit) limiter() *rate.Limiter { return rate.NewLimiter(l.rate, l.burst) }

// limiters has a rate limiter for each of the keys that were used last. It is safe for concurrent use.
type limiters[K comparable] struct {
	limit limit

	mu    sync.Mutex
	byKey *simplelru.LRU[K, *rate.Limiter]
}

func newLimiters[K comparable](l limit) *limiters[K] {
	byKey, _ := simplelru.NewLRU[K, *rate.Limiter](maxLimiters, nil) // it fails only without a size
	return &limiters[K]{limit: l, byKey: byKey}
}

func (ls *limiters[K]) of(key K) *rate.Limiter { return ls.ofLimit(key, ls.limit) }

// ofLimit is like of, for keys that each have a limit of their own.
func (ls *limiters[K]) ofLimit(key K, own limit) *rate.Limiter {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l, ok := ls.byKey.Get(key)
	if !ok {
		l = own.limiter()
		ls.byKey.Add(key, l)
	}
	return l
}

// Reasons for refusing a connection, as the counters name them.
const (
	refusedBusy      = "limit"
	refusedHandshake = "handshake"
	refusedSecret    = "secret"
	refusedOld       = "old_version"
	refusedEnded     = "ended"
	refusedUsedUp    = "used_up"
	refusedStore     = "unavailable"
)

// A door has the limits and counters of new connections. It is safe for concurrent use.
type door struct {
	pending                   serving.Gate
	handshakes                *rate.Limiter
	addrHandshakes            *limiters[netip.Prefix]
	joins, connects, requests *limiters[string]
	uploads, downloads        *limiters[string] // bytes, by guest ID
	enrolling                 chan struct{}     // has an element while a new guest is stored

	mu       sync.Mutex
	accepted uint64
	refused  map[string]uint64
}

func newDoor() *door {
	return &door{
		handshakes: handshakeRate.limiter(), addrHandshakes: newLimiters[netip.Prefix](addrHandshakeRate),
		joins: newLimiters[string](joinRate), connects: newLimiters[string](connectRate), requests: newLimiters[string](requestRate),
		uploads: newLimiters[string](limit{}), downloads: newLimiters[string](limit{}),
		enrolling: make(chan struct{}, 1), refused: make(map[string]uint64),
	}
}

// enter admits a stranger to the handshake, unless too many come. If it does, the caller must call
// d.pending.Leave.
func (d *door) enter(conn net.Conn, from netip.Addr) bool {
	if !d.addrHandshakes.of(serving.GateSource(from)).Allow() || !d.handshakes.Allow() {
		d.count(refusedBusy)
		return false
	}
	d.pending.Enter(conn, maxPending, maxPendingOfAddr)
	return true
}

// count counts a connection that was refused for a reason, or accepted if there is none.
func (d *door) count(reason string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if reason == "" {
		d.accepted++
		return
	}
	d.refused[reason]++
}

func (d *door) counts() (accepted uint64, refused map[string]uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.accepted, maps.Clone(d.refused)
}
