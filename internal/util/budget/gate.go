package budget

import (
	"sync"
	"time"
)

// answerSize is about the sum of the least sizes of one direction's buffers, in bytes.
const answerSize = 128 << 10

// A Gate holds back the requests of one connection while their answers would not fit. Holding back the answer would
// save little: the peer fills the window that it was offered. The zero value is ready, and safe for concurrent use.
type Gate struct {
	mu       sync.Mutex
	client   bool        // the value of fromA for the end that has sent first
	sent     int         // bytes from the client, until they reach firstUpdate
	reserved *time.Timer // ends the reservation if no answer comes; nil without a reservation
}

// Admits reports whether n bytes from one end, A or B, may pass now. If not, the caller asks again later.
func (g *Gate) Admits(fromA bool, n int) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.sent == 0 {
		g.client = fromA
	}
	switch {
	case fromA != g.client:
		g.releaseLocked() // a large answer is charged to its buffers
		return true
	case g.sent+n >= firstUpdate: // the client's data is charged now, so it could wait for its own memory for ever
	case g.reserved != nil:
	case total.Load()+expected.Load() > limit()/8*9:
		return false
	default:
		expected.Add(answerSize)
		g.reserved = time.AfterFunc(idleTime, g.Release)
	}
	g.sent = min(g.sent+n, firstUpdate)
	return true
}

// Release ends the reservation for an answer, if there is one.
func (g *Gate) Release() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.releaseLocked()
}

func (g *Gate) releaseLocked() {
	if g.reserved != nil {
		g.reserved.Stop()
		g.reserved = nil
		expected.Add(-answerSize)
	}
}
