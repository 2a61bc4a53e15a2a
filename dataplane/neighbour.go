package dataplane

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
)

// Limits of the neighbour table of one network.
const (
	maxNeighbours = 1024
	// neighbourTTL is how long an address stays known after its last packet: the
	// default ageing time of a Linux VXLAN device.
	neighbourTTL = 300 * time.Second
	// reachableTime is how long an address may be silent before a packet to it causes a new ARP request, as in RFC 4861
	// §7.3. Linux waits 20 to 50 s.
	reachableTime = 10 * time.Second
	// announcedTTL is the same for an address behind a node of the cluster. It is short
	// because gossip usually announces such an address in less than a second.
	announcedTTL = 10 * time.Second

	maxPendingARP      = 64
	maxPendingOfSource = 16 // addresses that one endpoint's packets wait for
	maxFramesPerARP    = 48 // the fragments of the largest datagram
	maxPendingBytes    = 256 << 10
	arpInterval        = time.Second
	maxARPRequests     = 3
)

// neighbours is the neighbour table of one network. It contains addresses behind VTEPs
// outside the cluster, learned from their frames and ARP, and the packets that wait for
// an ARP answer. It also contains endpoints of the cluster that sent packets before
// gossip announced them, so that answers reach them. The directory has priority: a
// learned address never overrides it.
type neighbours struct {
	mu        sync.RWMutex
	known     *simplelru.LRU[netip.Addr, neighbour] // nil: nothing was ever learned
	pending   map[netip.Addr]*pendingARP            // at most maxPendingARP
	held      int                                   // wire packets in pending
	heldBytes int
}

// A neighbour is the place where an address was last seen.
type neighbour struct {
	mac  encap.MAC
	peer *plainPeer
	ttl  time.Duration
	seen int64 // Unix time in seconds
}

// A pendingARP is an address that was asked for, with the packets that wait for the
// answer.
type pendingARP struct {
	src    netip.Addr // source of the first packet, and sender of the ARP request
	mac    encap.MAC
	asked  time.Time
	times  int
	frames []arpFrame
}

// An arpFrame is a super-packet behind its metadata.
type arpFrame struct {
	mac      encap.MAC // of the sending endpoint
	frame    []byte
	packets  int
	delivery *flowlog.Delivery // may be nil
}

// peekLocked returns the table's entry for an address. The caller holds t.mu, at least
// for reading.
func (t *neighbours) peekLocked(a netip.Addr) (e neighbour, ok bool) {
	if t.known == nil {
		return e, false
	}
	return t.known.Peek(a)
}

// lookup returns where an address was seen, unless that is too long ago. stale is true if the entry needs a
// confirmation, and none was asked for yet.
func (t *neighbours) lookup(a netip.Addr) (e neighbour, stale, ok bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	e, ok = t.peekLocked(a)
	if !ok {
		return e, false, false
	}
	age := time.Duration(time.Now().Unix()-e.seen) * time.Second
	if age > e.ttl {
		return neighbour{}, false, false
	}
	return e, age > reachableTime && t.pending[a] == nil, true
}

// newestBehind returns up to limit addresses behind a VTEP, the one that was seen last first.
func (t *neighbours) newestBehind(p *plainPeer, limit int) (list []netip.Addr) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if t.known == nil {
		return nil
	}
	for _, a := range slices.Backward(t.known.Keys()) {
		if e, _ := t.known.Peek(a); e.peer == p && len(list) < limit {
			list = append(list, a)
		}
	}
	return list
}

// learn records that an address was seen with the MAC mac behind p. If the table is
// full, it removes the address that was not seen for the longest time. learn returns
// the packets that waited for the address; the caller sends them.
func (t *neighbours) learn(a netip.Addr, mac encap.MAC, p *plainPeer, ttl time.Duration) []arpFrame {
	e := neighbour{mac: mac, peer: p, ttl: ttl, seen: time.Now().Unix()}
	t.mu.RLock()
	was, _ := t.peekLocked(a)
	pending := len(t.pending) > 0
	t.mu.RUnlock()
	if was == e && !pending {
		return nil
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if t.known == nil {
		t.known, _ = simplelru.NewLRU[netip.Addr, neighbour](maxNeighbours, nil) // fails for sizes below 1
	}
	t.known.Add(a, e)
	q := t.pending[a]
	if q == nil {
		return nil
	}
	t.removeLocked(a, q)
	return q.frames
}

// enqueue keeps a copy of a frame from src until a is learned.
// queued is false if there is no room. If ask is true, the caller must send an ARP
// request: there was none for the address yet.
func (t *neighbours) enqueue(a, src netip.Addr, f arpFrame) (queued, ask bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.heldBytes+len(f.frame) > maxPendingBytes {
		return false, false
	}
	ask = t.askLocked(a, src, f.mac)
	q := t.pending[a]
	if q == nil || len(q.frames) >= maxFramesPerARP {
		return false, ask
	}
	f.frame = slices.Clone(f.frame)
	q.frames = append(q.frames, f)
	t.held += f.packets
	t.heldBytes += len(f.frame)
	return true, ask
}

// recheck begins to confirm a stale entry, which stays in use meanwhile. ask is as for enqueue.
func (t *neighbours) recheck(a, src netip.Addr, mac encap.MAC) (ask bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.askLocked(a, src, mac)
}

// askLocked adds an address to those that were asked for. It returns false if it is there already, or there is no room.
func (t *neighbours) askLocked(a, src netip.Addr, mac encap.MAC) bool {
	if t.pending[a] != nil || len(t.pending) >= maxPendingARP || t.pendingOfLocked(src) >= maxPendingOfSource {
		return false
	}
	if t.pending == nil {
		t.pending = make(map[netip.Addr]*pendingARP)
	}
	t.pending[a] = &pendingARP{src: src, mac: mac, asked: time.Now(), times: 1}
	return true
}

// pendingOfLocked returns how many addresses were first asked for because of src. t.mu is
// held.
func (t *neighbours) pendingOfLocked(src netip.Addr) (n int) {
	for _, q := range t.pending {
		if q.src == src {
			n++
		}
	}
	return n
}

// due returns the addresses to ask for again. It forgets those that were asked for
// often enough, and returns the packets that waited for them.
func (t *neighbours) due(now time.Time) (ask map[netip.Addr]*pendingARP, failed []arpFrame, pending bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for a, q := range t.pending {
		switch {
		case now.Sub(q.asked) < arpInterval:
		case q.times >= maxARPRequests:
			t.removeLocked(a, q)
			failed = append(failed, q.frames...)
			if t.known != nil {
				t.known.Remove(a)
			}
		default:
			q.asked, q.times = now, q.times+1
			if ask == nil {
				ask = make(map[netip.Addr]*pendingARP)
			}
			ask[a] = q
		}
	}
	return ask, failed, len(t.pending) > 0
}

// removeLocked removes an address that was asked for, and returns how many wire packets
// waited. t.mu is held.
func (t *neighbours) removeLocked(a netip.Addr, q *pendingARP) (packets int) {
	for _, f := range q.frames {
		packets += f.packets
		t.heldBytes -= len(f.frame)
	}
	t.held -= packets
	delete(t.pending, a)
	return packets
}

// clear empties the table, and returns how many wire packets waited.
func (t *neighbours) clear() (packets int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for a, q := range t.pending {
		packets += t.removeLocked(a, q)
	}
	t.known = nil
	return packets
}

// queued returns how many wire packets wait.
func (t *neighbours) queued() int {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.held
}
