package guest

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/wakeup"
)

// This file measures the loss and the delay of a connection to a manager.
//
// A late pong proves nothing, because either process may be busy. The kernels answer also then, so loss is taken from
// TCP's counters: a lost ping is retransmitted, and the pongs behind a lost one arrive out of order. Both need several
// pings in flight, which the keep-alives do not provide. So those only raise a doubt, and a burst of pings decides.
// A good link sends nothing for this.

const (
	// A burst has burstPings pings, burstInterval apart. Its last pong may take burstGrace and two round trips.
	burstPings    = 100
	burstInterval = 20 * time.Millisecond
	burstGrace    = time.Second
	// lossyFrom is the number of lost packets that makes a burst bad: 2 % of its pings and pongs.
	lossyFrom = 4
	// slowFrom is the round trip from which a link is bad.
	slowFrom = 150 * time.Millisecond
	// ackDelay is how much a busy process can add to the kernel's round trip, by a delayed acknowledgment.
	ackDelay = 60 * time.Millisecond
	// Each pong multiplies the recent losses by lossDecay. So two losses within 35 pings reach doubtFrom.
	lossDecay = 0.98
	doubtFrom = 1.5
)

// tcpInfo is what the kernel knows about a connection. It is zero if the system does not tell. The counters wrap around.
type tcpInfo struct {
	rtt              time.Duration // smoothed
	segments         uint32        // with data, in both directions
	resent, spurious uint32        // retransmissions, and those that the peer had already (DSACK)
	outOfOrder       uint32        // received segments
}

// tcpInfoOf is replaced by tests.
var tcpInfoOf = readTCPInfo

// A reading is the result of a burst.
type reading struct {
	lost, packets int
	distance      time.Duration // the round trip, without the load of both processes
	complete      bool          // all pongs have arrived
}

// losses returns the lost packets, scaled down if the connection has carried more than the burst.
func (r reading) losses() int { return r.lost * 2 * burstPings / max(r.packets, 2*burstPings) }

// isLossy is stricter for a burst that has not ended, because TCP's backoff hides further losses.
func (r reading) isLossy() bool {
	return r.losses() >= lossyFrom || !r.complete && r.losses() >= lossyFrom/2
}

// A gauge follows one connection. It is safe for concurrent use, but only one goroutine may call measure.
type gauge struct {
	conn   net.Conn
	direct bool          // the kernel's round trip is that to the manager, and not to a proxy
	doubt  chan struct{} // has an element if the last reading may be out of date

	mu        sync.Mutex
	distance  time.Duration
	slow      bool          // by the last reading
	measuring bool          // a burst is under way
	least     time.Duration // of its round trips
	losses    uint32        // the kernel's count at the last pong
	recent    float64       // losses, with lossDecay
}

func newGauge(conn *managerConn) *gauge {
	return &gauge{conn: conn.NetConn(), direct: conn.direct, doubt: make(chan struct{}, 1), distance: conn.distance}
}

func (g *gauge) currentDistance() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.distance
}

// pong is for [wire.Config.Pong].
func (g *gauge) pong(roundTrip time.Duration) {
	info := tcpInfoOf(g.conn)
	g.mu.Lock()
	defer g.mu.Unlock()
	g.distance, g.least = min(g.distance, roundTrip), min(g.least, roundTrip)
	losses := info.resent + info.outOfOrder // a lost pong causes a spurious retransmission, so those count here
	g.recent, g.losses = g.recent*lossDecay+float64(losses-g.losses), losses
	switch {
	case g.measuring:
		g.recent = 0
	case g.recent >= doubtFrom, g.delay(roundTrip, info) > g.distance+ackDelay, g.slow != (g.distance >= slowFrom):
		wakeup.Signal(g.doubt)
	}
}

// delay returns a round trip without the load of both processes, as far as the kernel knows.
func (g *gauge) delay(roundTrip time.Duration, info tcpInfo) time.Duration {
	if g.direct && info.rtt > 0 {
		return min(roundTrip, info.rtt)
	}
	return roundTrip
}

// measure sends a burst on the gauge's link, which another goroutine reads. It stops early if the link is lossy.
func (g *gauge) measure(ctx context.Context, link *wire.Link) (r reading) {
	g.begin()
	count := lossCount{first: tcpInfoOf(g.conn)}
	count.last = count.first
	var lastPing time.Time
	for sent := 0; !r.complete && r.losses() < lossyFrom; {
		if sent < burstPings {
			_ = link.Ping() // the reader gets the error
			sent, lastPing = sent+1, time.Now()
		}
		isOverdue := time.Since(lastPing) > burstGrace+2*link.RoundTrip()
		if isOverdue || !backoff.Sleep(ctx, burstInterval) {
			break
		}
		waiting := link.Unanswered()
		r.lost, r.packets = count.update(tcpInfoOf(g.conn), sent-waiting)
		r.complete = sent == burstPings && waiting == 0
	}
	r.distance = g.end(r.complete, count.last)
	return r
}

func (g *gauge) begin() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.measuring, g.least = true, time.Hour
	select {
	case <-g.doubt:
	default:
	}
}

// end returns the distance after a burst. Any pong can lower the distance, but only a whole burst can raise it.
func (g *gauge) end(complete bool, info tcpInfo) time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	if delay := g.delay(g.least, info); complete && delay > g.distance+ackDelay {
		g.distance = delay
	}
	g.measuring, g.slow = false, g.distance >= slowFrom
	return g.distance
}

// A lossCount counts the lost packets of a burst, in both directions.
type lossCount struct {
	first, last tcpInfo
	answered    int
	gaps        int  // in the received data
	inGap       bool // all segments behind one gap are out of order, so they count once
}

// update takes the kernel's counters, and the number of answered pings. It returns the totals.
func (c *lossCount) update(now tcpInfo, answered int) (lost, packets int) {
	if now.outOfOrder != c.last.outOfOrder && !c.inGap {
		c.gaps, c.inGap = c.gaps+1, true
	}
	c.inGap = c.inGap && answered == c.answered
	c.last, c.answered = now, answered
	resent := int(now.resent-c.first.resent) - int(now.spurious-c.first.spurious)
	return c.gaps + max(resent, 0), c.gaps + int(now.segments-c.first.segments)
}
