package stacklink

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/netstack/gvisorhooks"
)

const (
	// farRTT is the shortest handshake after which a connection gets a sender at once. Others get one with their first
	// segment of bulkPackets wire packets. Bulk data overflows queues, and each loss would cost gVisor a timeout. Small
	// messages to a near peer are hardly ever lost, and save the sender's CPU time.
	farRTT      = 5 * time.Millisecond
	bulkPackets = 8
	// maxHandshakes limits the handshakes that are timed. At the limit all are forgotten.
	maxHandshakes = 4096
	// maxSenders limits the senders of a link. Further connections use gVisor's congestion control.
	maxSenders = 16384
	// sweepEvery is the least number of new senders between two searches for ended connections.
	sweepEvery = 64
)

// senders times the handshakes of a link, and has a [sender] for each connection to a far peer or with bulk data.
// Removing a sender is safe: gVisor has the same data, and resends it after a timeout. Only direct data means a reset.
type senders struct {
	link    *Link
	enabled bool       // set before the first packet, like the next two
	allNear bool       // no handshake is timed
	buffers TCPBuffers // of the link's stack
	start   time.Time
	count   atomic.Int32 // entries of both maps; while it is 0 no lookup is needed

	mu         sync.Mutex
	handshakes map[connection]handshake
	active     map[connection]*sender
	untilSweep int
}

// A handshake keeps the options of a connection's SYNs until the stack's SYN is acknowledged.
type handshake struct {
	sent   bool // the stack's SYN
	sentAt time.Duration
	next   uint32 // the sequence number after it
	scale  int    // of the peer's windows; negative unless its SYN has all options that a sender needs
}

func (t *senders) init(l *Link) {
	t.link, t.start = l, time.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.handshakes = make(map[connection]handshake)
	t.active = make(map[connection]*sender)
}

func (t *senders) now() time.Duration { return time.Since(t.start) }

func (t *senders) recountLocked() { t.count.Store(int32(len(t.handshakes) + len(t.active))) }

// take looks at a packet of the stack. It returns false if the caller must send it.
func (t *senders) take(p *stack.PacketBuffer) bool {
	segment := encap.TCP(p.TransportHeader().Slice())
	if p.TransportProtocolNumber != header.TCPProtocolNumber || len(segment) < encap.TCPHeaderLen {
		return false
	}
	if isWindowProbe(p, segment) {
		t.windowProbed(outbound(p))
	}
	if !t.enabled {
		return false
	}
	if segment.Flags()&encap.TCPFlagSYN != 0 {
		t.beginHandshake(outbound(p), segment)
		return false
	}
	isBulk := wirePackets(p) >= bulkPackets
	if t.count.Load() == 0 && !isBulk {
		return false
	}
	c := outbound(p)
	t.mu.Lock()
	s := t.active[c]
	if segment.Flags()&encap.TCPFlagRST != 0 {
		delete(t.handshakes, c)
		t.recountLocked()
	}
	t.mu.Unlock()
	if s == nil && isBulk {
		s = t.adopt(c, segment)
	}
	return s != nil && s.take(p)
}

// adopt gives an established connection a sender, from a segment of the stack on. It returns nil if the connection
// cannot have one, or not at this segment. It runs with the endpoint's lock held.
func (t *senders) adopt(c connection, segment encap.TCP) *sender {
	ep := c.endpoint(t.link.stack)
	if ep == nil || !ep.SACKPermitted || !ep.SendTSOk {
		return nil
	}
	snd := gvisorhooks.Sender(ep)
	if snd == nil || snd.FastRecovery.Active || uint32(snd.SndNxt) != segment.Seq() { // a retransmission
		return nil
	}
	s := newSender(t, c, segment.Seq(), int(snd.SndWndScale), max(snd.RTTState.SRTT, tcp.MinSRTT), snd.SndUna != snd.SndNxt)
	t.mu.Lock()
	added, sweep := t.addLocked(s)
	t.mu.Unlock()
	if sweep {
		t.sweep()
	}
	if !added {
		return nil
	}
	resetWindow(snd)
	return s
}

// beginHandshake records a SYN of the stack.
func (t *senders) beginHandshake(c connection, syn encap.TCP) {
	t.mu.Lock()
	old := t.active[c]
	h := handshake{sent: true, sentAt: t.now(), next: syn.Seq() + 1, scale: -1}
	if peer, ok := t.handshakes[c]; ok && windowScale(syn) >= 0 {
		h.scale = peer.scale
	}
	t.setHandshakeLocked(c, h)
	t.mu.Unlock()
	if old != nil {
		old.close()
	}
}

func (t *senders) setHandshakeLocked(c connection, h handshake) {
	if t.allNear {
		return
	}
	if len(t.handshakes) == maxHandshakes {
		clear(t.handshakes)
	}
	t.handshakes[c] = h
	t.recountLocked()
}

// windowScale returns the window scale in a SYN, or -1 if it lacks that, SACK or timestamps.
func windowScale(syn encap.TCP) int {
	o := header.ParseSynOptions(syn.Options(), syn.Flags()&encap.TCPFlagACK != 0)
	if !o.SACKPermitted || !o.TS {
		return -1
	}
	return o.WS
}

// received looks at a segment for the stack, and may change its ACK, its window and its options. It returns false if the
// stack does not need the segment.
func (t *senders) received(ip encap.IP, segment encap.TCP) (pass bool) {
	if !t.enabled || t.count.Load() == 0 && segment.Flags()&encap.TCPFlagSYN == 0 {
		return true
	}
	c := inbound(ip, segment)
	t.mu.Lock()
	s := t.active[c]
	sweep := t.followHandshakeLocked(c, segment)
	t.mu.Unlock()
	pass = s == nil || s.received(segment)
	if sweep {
		t.sweep()
	}
	return pass
}

// of returns the sender of an endpoint, or nil. It takes the endpoint's lock.
func (t *senders) of(ep *tcp.Endpoint) *sender {
	if t.count.Load() == 0 {
		return nil
	}
	c := connectionOf(ep)
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.active[c]
}

// followHandshakeLocked takes a segment of the peer. It reports whether a sweep is due.
func (t *senders) followHandshakeLocked(c connection, segment encap.TCP) (sweep bool) {
	h, known := t.handshakes[c]
	flags := segment.Flags()
	if flags&encap.TCPFlagSYN != 0 {
		h.scale = windowScale(segment)
	}
	switch {
	case known && flags&encap.TCPFlagRST != 0:
		delete(t.handshakes, c)
		t.recountLocked()
	case flags&(encap.TCPFlagSYN|encap.TCPFlagACK) == encap.TCPFlagSYN:
		t.setHandshakeLocked(c, h)
	case h.sent && flags&encap.TCPFlagACK != 0 && segment.Ack() == h.next:
		return t.endHandshakeLocked(c, h)
	}
	return false
}

// endHandshakeLocked gives c a sender if the handshake took long. It reports whether a sweep is due.
func (t *senders) endHandshakeLocked(c connection, h handshake) (sweep bool) {
	defer t.recountLocked()
	delete(t.handshakes, c)
	rtt := t.now() - h.sentAt
	if rtt < farRTT || h.scale < 0 {
		return false
	}
	_, sweep = t.addLocked(newSender(t, c, h.next, h.scale, rtt, false))
	return sweep
}

// addLocked adds a new sender unless the table is full. It reports whether a sweep is due.
func (t *senders) addLocked(s *sender) (added, sweep bool) {
	if added = len(t.active) < maxSenders && t.active[s.conn] == nil && t.link.IsAttached(); added {
		t.active[s.conn] = s
		t.recountLocked()
	}
	t.untilSweep--
	if sweep = t.untilSweep <= 0; sweep {
		t.untilSweep = max(len(t.active), sweepEvery)
	}
	return added, sweep
}

// sweep removes the senders of connections that have ended without a FIN or a reset.
func (t *senders) sweep() {
	for _, s := range t.all() {
		if s.conn.endpoint(t.link.stack) == nil {
			s.close()
		}
	}
}

func (t *senders) removeAll() {
	for _, s := range t.all() {
		s.close()
	}
}

func (t *senders) all() []*sender {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Values(t.active))
}

// remove may be called with the sender's mutex held.
func (t *senders) remove(s *sender) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.active, s.conn)
	t.recountLocked()
}
