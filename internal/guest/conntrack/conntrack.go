// Package conntrack follows the TCP connections of one guest, as a firewall does. A manager resets them
// with it when the guest can no longer close them, so that a database keeps no session of a guest that is
// gone. The guest shows them to each new manager with it.
package conntrack

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"sync"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

const (
	// MaxConns limits a table. Beyond it the connections that have been idle longest are forgotten.
	MaxConns = 4096
	// minPrune is the least number of new connections between two searches for closed ones.
	minPrune = 64
)

// A Table has a guest's connections. Its methods take and return IPv4 super-packets after their virtio
// metadata. The zero value is ready, and all methods are safe for concurrent use.
type Table struct {
	mu       sync.Mutex
	conns    map[key]*conn
	clock    uint64 // counts segments
	pruned   uint64 // the clock at the last pruning
	pruneLen int    // the size of conns at which the next one is due
}

type key struct {
	guest, peer         [4]byte
	guestPort, peerPort uint16
}

type conn struct {
	next   uint32 // the sequence number after all that the guest has sent
	acked  uint32 // the peer's latest acknowledgment, if answered
	ack    uint32 // the guest's latest one
	window uint16 // likewise

	answered, guestFIN, peerFIN bool

	lastUsed uint64 // by the table's clock
}

// isOpen reports whether the peer has the connection, and has not seen its end.
func (c *conn) isOpen() bool { return c.answered && (!c.guestFIN || !c.peerFIN || c.acked != c.next) }

// parse returns the TCP segment of a frame, or nil.
func parse(frame []byte) (encap.IP, encap.TCP) {
	ip, err := encap.ParseIP(frame[min(pkt.MetaLen, len(frame)):])
	if err != nil || ip.Is6() || ip.Protocol != encap.ProtocolTCP || ip.IsFragment() {
		return ip, nil
	}
	tcp, err := encap.ParseTCP(ip.Payload())
	if err != nil {
		return ip, nil
	}
	return ip, tcp
}

// Sent notes a packet from the guest. Only these add connections, so a port scan cannot fill the table.
func (t *Table) Sent(frame []byte) {
	ip, tcp := parse(frame)
	if tcp == nil {
		return
	}
	k := key{ip.Src().As4(), ip.Dst().As4(), tcp.SrcPort(), tcp.DstPort()}
	flags, end := tcp.Flags(), tcp.Seq()+uint32(len(tcp.Payload()))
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
		c = &conn{next: end}
		t.addLocked(k, c)
	}
	if int32(end-c.next) > 0 { // sequence numbers wrap around
		c.next = end
	}
	c.ack, c.window = tcp.Ack(), tcp.Window()
	c.guestFIN = c.guestFIN || flags&encap.TCPFlagFIN != 0
	t.touchLocked(c)
}

// Received notes a packet for the guest.
func (t *Table) Received(frame []byte) {
	ip, tcp := parse(frame)
	if tcp == nil {
		return
	}
	k := key{ip.Dst().As4(), ip.Src().As4(), tcp.DstPort(), tcp.SrcPort()}
	t.mu.Lock()
	defer t.mu.Unlock()
	switch c, flags := t.conns[k], tcp.Flags(); {
	case c == nil:
	case flags&encap.TCPFlagRST != 0:
		delete(t.conns, k)
	case flags&encap.TCPFlagACK != 0:
		c.acked, c.answered = tcp.Ack(), true
		c.peerFIN = c.peerFIN || flags&encap.TCPFlagFIN != 0
		t.touchLocked(c)
	}
}

func (t *Table) touchLocked(c *conn) {
	t.clock++
	c.lastUsed = t.clock
}

func (t *Table) addLocked(k key, c *conn) {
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
func (t *Table) pruneLocked() {
	const keep = MaxConns - MaxConns/8
	crowded := len(t.conns) > keep
	maps.DeleteFunc(t.conns, func(_ key, c *conn) bool { return !c.isOpen() && (crowded || c.lastUsed <= t.pruned) })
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
func (t *Table) Forget(addr netip.Addr) {
	t.remove(addr, func(*conn) bool { return true })
}

// ForgetClosing removes the connections of an address that the guest has closed for writing. A reset
// could destroy data that their peers have not read yet.
func (t *Table) ForgetClosing(addr netip.Addr) {
	t.remove(addr, func(c *conn) bool { return c.guestFIN })
}

func (t *Table) remove(addr netip.Addr, matches func(*conn) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.conns, func(k key, c *conn) bool { return netip.AddrFrom4(k.guest) == addr && matches(c) })
}
