package wire

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// This file tracks the TCP connections of one guest. Each end of the guest's link has a [Conntrack].
//
// The manager uses its table to send resets when the guest is gone, so that servers close the guest's sessions.
// The guest uses its table after it reconnects: it sends a keep-alive on each connection, which fills the table of
// the new manager.
//
// After a guest changes managers, the new manager can reset only connections whose other end has answered since. The
// guest sends TCP keep-alives to get those answers.

const (
	// MaxConns limits a table. Beyond it the connections that have been idle longest are forgotten.
	MaxConns = 4096
	// minPrune is the least number of new connections between two searches for closed ones.
	minPrune = 64
)

// A Conntrack has a guest's connections. Its methods take and return IPv4 super-packets after their virtio
// metadata. The zero value is ready, and all methods are safe for concurrent use.
type Conntrack struct {
	mu       sync.Mutex
	conns    map[key]*conn
	clock    uint64 // counts segments
	pruned   uint64 // the clock at the last pruning
	pruneLen int    // the size of conns at which the next one is due
}

// In a key the guest is the local end.
type key = flowtrack.Key

type conn struct {
	next   uint32 // the sequence number after all that the guest has sent
	acked  uint32 // the peer's latest acknowledgment, if it has answered
	ack    uint32 // the guest's latest acknowledgment
	window uint16 // the guest's latest window

	progress flowtrack.Progress
	opener   flowtrack.Opener

	lastUsed uint64 // by the table's clock
}

// isOpen reports whether the peer has answered, and has not seen the end of the connection.
func (c *conn) isOpen() bool {
	ended := c.progress.Has(flowtrack.Closed) && c.acked == c.next
	return c.progress.Has(flowtrack.Answered) && !ended
}

// parse reads a frame into p, and reports whether it is an unfragmented TCP segment over IPv4.
func parse(p *flowtrack.Parsed, frame []byte) bool {
	return p.Parse(frame[min(pkt.MetaLen, len(frame)):]) && !p.Is6() && p.Protocol == encap.ProtocolTCP && !p.MoreFragments && p.HasPorts()
}

// openerOf returns who has opened the connection of the guest's first segment.
func openerOf(p *flowtrack.Parsed) flowtrack.Opener {
	switch {
	case p.IsSYN():
		return flowtrack.Local
	case p.TCP().Flags()&encap.TCPFlagSYN != 0:
		return flowtrack.Remote
	}
	return flowtrack.Unknown
}

// Sent records a packet from the guest. Only these add connections, so a port scan cannot fill the table.
func (t *Conntrack) Sent(frame []byte) {
	var p flowtrack.Parsed
	if !parse(&p, frame) {
		return
	}
	var k key
	k.SetPacket(&p, flowtrack.Out)
	tcp := p.TCP()
	flags, end := tcp.Flags(), tcp.Seq()+uint32(p.DataLen())
	if flags&(encap.TCPFlagSYN|encap.TCPFlagFIN) != 0 {
		end++
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if flags&encap.TCPFlagRST != 0 {
		delete(t.conns, k)
		return
	}
	c := t.conns[k]
	if c == nil || flags&encap.TCPFlagSYN != 0 {
		c = &conn{next: end, opener: openerOf(&p)}
		t.addLocked(k, c)
	}
	if int32(end-c.next) > 0 { // sequence numbers wrap around
		c.next = end
	}
	c.ack, c.window = tcp.Ack(), tcp.Window()
	c.progress |= flowtrack.Sent(flowtrack.Out, flags)
	t.touchLocked(c)
}

// Received records a packet for the guest.
func (t *Conntrack) Received(frame []byte) {
	var p flowtrack.Parsed
	if !parse(&p, frame) {
		return
	}
	var k key
	k.SetPacket(&p, flowtrack.In)
	tcp := p.TCP()
	t.mu.Lock()
	defer t.mu.Unlock()
	switch c, flags := t.conns[k], tcp.Flags(); {
	case c == nil:
	case flags&encap.TCPFlagRST != 0:
		delete(t.conns, k)
	case flags&encap.TCPFlagACK != 0:
		c.acked = tcp.Ack()
		c.progress |= flowtrack.Sent(flowtrack.In, flags)
		t.touchLocked(c)
	}
}

func (t *Conntrack) touchLocked(c *conn) {
	t.clock++
	c.lastUsed = t.clock
}

func (t *Conntrack) addLocked(k key, c *conn) {
	if t.conns == nil {
		t.conns = make(map[key]*conn)
	}
	if len(t.conns) >= t.pruneLen {
		t.pruneLocked()
	}
	t.conns[k] = c
}

// pruneLocked removes closed and unanswered connections. While there is room they stay for one more round,
// so that a last acknowledgment does not add them again. Open ones go only if they alone fill the table.
func (t *Conntrack) pruneLocked() {
	const keep = MaxConns - MaxConns/8
	crowded := len(t.conns) > keep
	maps.DeleteFunc(t.conns, func(_ key, c *conn) bool {
		due := crowded || c.lastUsed <= t.pruned
		return due && !c.isOpen()
	})
	if excess := len(t.conns) - keep; excess > 0 {
		byAge := func(a, b key) int { return cmp.Compare(t.conns[a].lastUsed, t.conns[b].lastUsed) }
		for _, k := range slices.SortedFunc(maps.Keys(t.conns), byAge)[:excess] {
			delete(t.conns, k)
		}
	}
	t.pruned = t.clock
	t.pruneLen = min(len(t.conns)+max(minPrune, len(t.conns)/4), MaxConns)
}

// Forget removes the connections of one of the guest's addresses.
func (t *Conntrack) Forget(addr netip.Addr) {
	t.remove(addr, func(*conn) bool { return true })
}

// ForgetClosing removes the connections of an address that the guest has closed for writing. A reset
// could destroy data that their peers have not read yet.
func (t *Conntrack) ForgetClosing(addr netip.Addr) {
	t.remove(addr, func(c *conn) bool { return c.progress.Has(flowtrack.Sent(flowtrack.Out, encap.TCPFlagFIN)) })
}

func (t *Conntrack) remove(addr netip.Addr, matches func(*conn) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.conns, func(k key, c *conn) bool { return k.Local().Addr() == addr && matches(c) })
}
