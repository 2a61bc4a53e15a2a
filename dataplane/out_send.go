package dataplane

import (
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/dataplane/udp"
	"github.com/ovnd/ovnd/dataplane/uring"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/udp/sendq"
)

/* Outbound path, second part: wire packets with their outer headers are collected into
batches (enqueue, batchFor), which flush seals and sends. No send waits: the datagrams for
a full line go to a queue of their destination (package sendq). */

const (
	// maxBatches limits the open batches of a transmitter: enough for packets of
	// many flows and sizes.
	maxBatches = udp.MaxMessages
	// flushAt is how many bytes are collected before they are sent: the super-packets
	// of one read, the last of which may be smaller.
	flushAt = bulkBatch*udp.MaxSend - udp.MaxSend/2
	// maxPadding is how many bytes a small VXLAN datagram may grow to join a batch of larger ones. A batch
	// of its own would cost more than these bytes do.
	maxPadding = 64
	// maxPaddedPacket is the size of the largest inner packet that gets padding.
	maxPaddedPacket = 256
)

// A batch is one UDP_SEGMENT send that grows: datagrams of one network, for one
// destination, from one source port, of one size.
type batch struct {
	net     *network
	to      *udp.Addr
	traffic []traffic // of the destination, by shard
	// Of encrypted networks only: the receiving node, and the session that seals.
	node    *sealedPeer
	session *crypto.Session
	path    *path // of a node behind NAT or on a detour; to is nil if Traversal.Relay sends the batch
	relayed bool  // to is a relay

	port   int // source port, by number
	ecn    uint8
	prefix int // bytes before the inner packet in each datagram
	extra  int // bytes of each datagram besides the inner packet
	size   int // bytes of each datagram but the last
	count  int
	flows  sendq.Flows
	short  bool // the last datagram is shorter: no other may follow
	n      int  // bytes in buf
	buf    []byte
}

// room returns how many datagrams of b.size bytes still fit.
func (b *batch) room() int {
	if b.short {
		return 0
	}
	return min(udp.MaxSegments-b.count, (udp.MaxSend-b.n)/b.size)
}

// mostPadding returns how many bytes of Ethernet padding may follow p. The sealed format has no padding, and
// TCP's small segments mostly have one size.
func (b *batch) mostPadding(p *packet) int {
	if b.session != nil || p.ip.Protocol != encap.ProtocolUDP || p.plan.Count() > 1 || p.plan.Len() > maxPaddedPacket {
		return 0
	}
	return maxPadding
}

// pad appends n zeros to the last datagram.
func (b *batch) pad(n int) {
	clear(b.buf[b.n : b.n+n])
	b.n += n
}

// A transmitter collects wire packets into batches and sends them. Packets of a
// flow stay in order: batches are sent in the order in which they were opened, and
// a packet is never added to a batch older than the one that has the flow's
// previous packet.
type transmitter struct {
	sw       *Switch
	shard    int // index of its counters
	sender   *udp.Sender
	batches  [maxBatches]batch
	open     int                // batches in use
	bytes    int                // bytes in them
	sentBulk bool               // since the worker's last wait
	ring     *uring.Ring        // nil: one system call per batch
	ready    [maxBatches]*batch // memory of sendAll
	// flows has, by the low bits of a flow's hash, the number of the batch with the
	// last packet plus one; 0: none.
	flows [256]uint8
	frame [plainPrefix + encap.NDLen]byte // the ARP or ND packet that is being written

	icmp   [pkt.MetaLen + encap.MaxPacketTooBigLen]byte // the ICMP error that is being written
	absent absentTable
	// deferICMP leaves ICMP errors for a stack to the retrier. The stack's own
	// goroutine is sending, and holds locks that delivery needs.
	deferICMP bool
}

func newTransmitter(s *Switch, shard int, ring *uring.Ring) *transmitter {
	t := &transmitter{sw: s, shard: shard, ring: ring, sender: s.under.NewSender()}
	mem := make([]byte, maxBatches*udp.MaxSend)
	for i := range t.batches {
		t.batches[i].buf = mem[i*udp.MaxSend : (i+1)*udp.MaxSend]
	}
	return t
}

// enqueue splits p into wire packets and adds them to batches that equal key in
// destination and session. Each gets prefix in front, and room for the rest of
// key.extra behind it.
func (t *transmitter) enqueue(key *batch, prefix []byte, p *packet) {
	hash := p.ip.FlowHash()
	key.port, key.ecn = int(hash>>8)%t.sender.Ports(), encap.ECNOuter(p.ip.ECN())
	if key.path != nil {
		key.port = t.sender.DataPort() // the only one that answers reach
	}
	key.prefix, key.size = len(prefix), key.extra+p.plan.Len()
	for first, count := 0, p.plan.Count(); first < count; {
		b := t.batchFor(key, count, key.mostPadding(p), hash+uint32(p.lane))
		end := min(first+b.room(), count)
		at := b.n
		b.n += p.plan.Put(b.buf[at:], prefix, key.extra-key.prefix, first, end)
		b.pad(b.size - key.size)
		b.count += end - first
		b.flows |= sendq.IPFlow(hash, p.ip.Protocol)
		b.short = b.n-at < (end-first)*b.size
		t.bytes += b.n - at
		if isSYN(p.ip) {
			clampMSS(p.mtu(), p.ip, b.buf[at+key.prefix:b.n-(key.extra-key.prefix)])
		}
		first = end
	}
	if t.bytes >= flushAt {
		t.flush()
	}
}

// batchFor returns an open batch that equals key and has room for count more packets,
// or a new one. Its datagrams may be up to padding bytes larger.
func (t *transmitter) batchFor(key *batch, count, padding int, hash uint32) *batch {
	flow := &t.flows[hash%uint32(len(t.flows))]
	for i := max(int(*flow)-1, 0); i < t.open; i++ {
		b := &t.batches[i]
		if b.net == key.net && b.to == key.to && b.path == key.path && b.session == key.session && b.port == key.port &&
			b.ecn == key.ecn && b.size >= key.size && b.size <= key.size+padding && b.room() >= count {
			*flow = uint8(i + 1)
			return b
		}
	}
	if t.open == maxBatches {
		t.flush()
	}
	b := &t.batches[t.open]
	t.open++
	buf := b.buf
	*b = *key
	b.buf = buf
	*flow = uint8(t.open)
	return b
}

// isSYN reports whether ip is a TCP segment that announces an MSS.
func isSYN(ip encap.IP) bool {
	if ip.Protocol != encap.ProtocolTCP || ip.FragmentOffset != 0 {
		return false
	}
	b := ip.Payload()
	return len(b) >= encap.TCPHeaderLen && encap.TCP(b).Flags()&encap.TCPFlagSYN != 0
}

// clampMSS lowers the MSS that a SYN announces to the maximum for an MTU. wire is the packet
// with complete checksums; like has the same headers.
func clampMSS(mtu int, like encap.IP, wire []byte) {
	like.Packet = wire
	encap.ClampMSS(like, uint16(encap.MSS(mtu, like.Is6())))
}

// flush seals and sends every batch.
func (t *transmitter) flush() {
	if t.open == 0 {
		return
	}
	if taps := t.sw.taps.Load(); taps != nil {
		for i := range t.open {
			t.sendTapped(*taps, &t.batches[i])
		}
	} else {
		t.sendAll(t.batches[:t.open])
	}
	t.sentBulk = t.sentBulk || t.bytes >= bulkRun
	t.open, t.bytes = 0, 0
	clear(t.flows[:])
}

// sendAll seals and sends batches, with one system call if possible: between two
// system calls the receiver that the first one woke may take the CPU.
func (t *transmitter) sendAll(batches []batch) {
	ready := t.ready[:0]
	for i := range batches {
		switch b := &batches[i]; {
		case !t.seal(b):
		case b.to == nil:
			t.sendSealed(b) // via a relay, which needs no system call of this goroutine
		default:
			ready = append(ready, b)
		}
	}
	if len(ready) < 2 || t.ring == nil || !t.haveRoom(ready) {
		for _, b := range ready {
			t.sendSealed(b)
		}
		return
	}
	for i, b := range ready {
		t.ring.PrepSendmsg(t.sender.Message(i, b.to, b.port, b.buf[:b.n], b.size, b.ecn))
	}
	for i, result := range t.ring.Submit() {
		if result.Err() == nil {
			t.account(ready[i], ready[i].count, nil)
		} else {
			t.sendSealed(ready[i])
		}
	}
}

// haveRoom reports whether the kernel will accept all batches. sendAll repeats a refused batch only after
// the others, so a later batch of the same flow would overtake it. That remains possible if another
// worker fills the socket meanwhile, or when a path first refuses UDP_SEGMENT.
func (t *transmitter) haveRoom(batches []*batch) bool {
	for i, first := range batches {
		if !first.to.Segments() {
			return false
		}
		if slices.ContainsFunc(batches[:i], func(b *batch) bool { return b.port == first.port }) {
			continue // a second question would count the same room again
		}
		cost := 0
		for _, b := range batches[i:] {
			if b.port == first.port {
				cost += sendq.Run{Data: b.buf[:b.n], Size: b.size}.Cost()
			}
		}
		if !t.sender.TakesAll(first.to, first.port, cost) {
			return false
		}
	}
	return true
}

// sendBatch seals and sends a batch. It returns how many datagrams were sent, and the
// reason for dropping the others.
func (t *transmitter) sendBatch(b *batch) (sent int, why Drop) {
	if !t.seal(b) {
		return 0, DropNoSession
	}
	return t.sendSealed(b)
}

// sendSealed sends a batch that is already encrypted, or that belongs to a plain
// network.
func (t *transmitter) sendSealed(b *batch) (sent int, why Drop) {
	if b.to == nil {
		return t.relay(b)
	}
	sent, err := t.sender.SendFlows(b.to, b.port, b.buf[:b.n], b.size, b.ecn, b.flows)
	return sent, t.account(b, sent, err)
}

// seal encrypts a batch of an encrypted network. If the session can no longer be used
// it drops the batch and returns false.
func (t *transmitter) seal(b *batch) bool {
	if b.session == nil || b.seal() {
		if b.relayed {
			setType(b.buf[:b.n], b.size, relayedTransport)
		}
		return true
	}
	b.node.crypto.Want()
	b.net.ledgers[t.shard].drop(DropNoSession, b.count)
	b.release()
	return false
}

// account counts a batch after sending it, and releases it. sent is the number of sent
// datagrams. If err is not nil, account returns the reason for dropping the others.
func (t *transmitter) account(b *batch, sent int, err error) (why Drop) {
	defer b.release()
	l := &b.net.ledgers[t.shard]
	if sent > 0 {
		bytes := min(b.n, sent*b.size) - sent*b.extra
		l.wireOut.add(sent, bytes)
		b.traffic[t.shard].out.add(sent, bytes)
	}
	if lost := b.count - sent; lost > 0 {
		why = sendDrop(err)
		l.drop(why, lost)
		if errors.Is(err, unix.EMSGSIZE) {
			t.tooBigForUnderlay(b)
		}
	}
	return why
}

// countLost counts datagrams that were sent, but could not leave the queue for a full line. Counters never
// fall, so these come back from the wire and are dropped, as if the next hop had dropped them.
func (s *Switch) countLost(datagrams, bytes int, err error) {
	l := &s.strays[s.control.shard]
	l.wireIn.add(datagrams, bytes)
	l.drop(sendDrop(err), datagrams)
}

// release drops the batch's references, so that they do not keep closed networks
// and sessions alive.
func (b *batch) release() {
	b.net, b.to, b.traffic, b.node, b.session, b.path = nil, nil, nil, nil, nil, nil
}

// sendDrop returns the drop reason for an error of [udp.Sender.Send].
func sendDrop(err error) Drop {
	switch {
	case errors.Is(err, errNoRelay):
		return DropNoRelay
	case errors.Is(err, unix.EMSGSIZE):
		return DropTooBig
	case errors.Is(err, unix.ENOBUFS), errors.Is(err, unix.EAGAIN), errors.Is(err, unix.ENOMEM):
		return DropNoBuffers
	case errors.Is(err, unix.ENETUNREACH), errors.Is(err, unix.EHOSTUNREACH), errors.Is(err, unix.ENETDOWN),
		errors.Is(err, unix.ECONNREFUSED), errors.Is(err, unix.EADDRNOTAVAIL):
		return DropUnreachable
	case errors.Is(err, unix.EPERM), errors.Is(err, unix.EACCES):
		return DropFirewall
	}
	return DropSend
}
