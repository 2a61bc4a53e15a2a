package stacklink

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/ovnd/ovnd/encap"
)

const (
	// farRTT is the shortest handshake for which a connection gets a sender. Below it gVisor's
	// faults cost little, and the CPU is the limit.
	farRTT = 5 * time.Millisecond
	// maxHandshakes limits the handshakes that are timed. At the limit all are forgotten.
	maxHandshakes = 4096
	// maxSenders limits the senders of a link. Further connections use gVisor's congestion control.
	maxSenders = 16384
	// sweepEvery is the least number of new senders between two searches for ended connections.
	sweepEvery = 64
)

// senders times the handshakes of a link, and has a [sender] for each connection to a far peer.
// Removing a sender is always safe: gVisor has the same data, and resends it after a timeout.
type senders struct {
	link    *Link
	enabled bool // set before the first packet, like stack and buffers
	stack   *stack.Stack
	buffers TCPBuffers // of that stack
	start   time.Time
	count   atomic.Int32 // entries of both maps; while it is 0 no lookup is needed

	mu         sync.Mutex
	handshakes map[connection]handshake
	far        map[connection]*sender
	untilSweep int
}

// A handshake has what the SYNs of a connection say, until the stack's is acknowledged.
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
	t.far = make(map[connection]*sender)
}

func (t *senders) now() time.Duration { return time.Since(t.start) }

func (t *senders) recountLocked() { t.count.Store(int32(len(t.handshakes) + len(t.far))) }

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
	if t.count.Load() == 0 {
		return false
	}
	c := outbound(p)
	t.mu.Lock()
	s := t.far[c]
	if segment.Flags()&encap.TCPFlagRST != 0 {
		delete(t.handshakes, c)
		t.recountLocked()
	}
	t.mu.Unlock()
	return s != nil && s.take(p)
}

// beginHandshake records a SYN of the stack.
func (t *senders) beginHandshake(c connection, syn encap.TCP) {
	t.mu.Lock()
	old := t.far[c]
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

// received looks at a packet for the stack, and may change its window and its TCP options.
func (t *senders) received(ip encap.IP) {
	if !t.enabled || ip.Protocol != encap.ProtocolTCP || ip.IsFragment() {
		return
	}
	segment, err := encap.ParseTCP(ip.Payload())
	if err != nil {
		return
	}
	if t.count.Load() == 0 && segment.Flags()&encap.TCPFlagSYN == 0 {
		return
	}
	c := inbound(ip, segment)
	t.mu.Lock()
	s := t.far[c]
	sweep := t.followHandshakeLocked(c, segment)
	t.mu.Unlock()
	if s != nil {
		s.received(segment)
	}
	if sweep {
		t.sweep()
	}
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
	if len(t.far) < maxSenders && t.far[c] == nil && t.link.IsAttached() {
		t.far[c] = newSender(t, c, h, rtt)
	}
	t.untilSweep--
	if t.untilSweep > 0 {
		return false
	}
	t.untilSweep = max(len(t.far), sweepEvery)
	return true
}

// sweep removes the senders of connections that have ended without a FIN or a reset.
func (t *senders) sweep() {
	for _, s := range t.all() {
		if s.conn.endpoint(t.stack) == nil {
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
	return slices.Collect(maps.Values(t.far))
}

// remove may be called with the sender's mutex held.
func (t *senders) remove(s *sender) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.far, s.conn)
	t.recountLocked()
}
