package dataplane

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowlog"
)

// Two kinds of packets wait: those for a node with which a session is being made, and
// those from or to an address or a node that gossip has not announced yet.
// The retrier sends, delivers or drops them.

const (
	// maxPendingFrames and maxPendingBytes limit the packets that wait for one node,
	// and the unclaimed packets of one network.
	maxPendingFrames = 256
	// maxUnclaimedPerPeer limits a network's unclaimed packets from one node, so that
	// no node uses all the room. The largest datagram has 46 fragments, and twice as many
	// if the path is narrower than the network.
	maxUnclaimedPerPeer = 128
	// maxStrangers is the number of waiting packets from which those of unknown VTEPs are dropped.
	maxStrangers = 32
	// sessionTimeout is how long a packet waits for a session. A handshake takes one
	// round trip if no message is lost.
	sessionTimeout = 3 * time.Second
)

// claimTimeout is how long a packet waits for gossip, which usually takes less than a
// second. Tests raise it for busy machines.
var claimTimeout = time.Second

// A sessionFrame is a super-packet behind its metadata, on its way to or from
// another node.
type sessionFrame struct {
	network  string
	account  *account
	from     origin // of an unclaimed one
	dst, src encap.MAC
	frame    []byte
	packets  int
	until    time.Time
	delivery *flowlog.Delivery // of a port's packet; may be nil
}

// An origin is the sender of a packet: the peer of its session, or the outer source of VXLAN.
type origin struct {
	node *crypto.Peer
	vtep netip.Addr
}

// hop returns the sender as a network knows it. If the network does not, why is the reason to drop
// its packets.
func (o origin) hop(n *network) (from nextHop, why Drop, ok bool) {
	if o.node != nil {
		from.node = n.sealedPeers[o.node]
		return from, DropForeignNode, from.node != nil
	}
	from.vtep = n.vteps[o.vtep].peer
	return from, DropUnknownVTEP, from.vtep != nil
}

// A pendingSession is a queue of packets that wait for a session, or for gossip to
// announce their source. It is safe for concurrent use.
type pendingSession struct {
	mu     sync.Mutex
	frames []sessionFrame // at most maxPendingFrames
	bytes  int            // at most maxPendingBytes
	closed bool           // add refuses everything
}

// enqueue keeps a copy of p for up to timeout. It returns false if there is no room.
func (q *pendingSession) enqueue(p *packet, timeout time.Duration) bool {
	queued := q.add(sessionFrame{
		network: p.net.snap.ID, account: p.net.account, dst: p.to.mac, src: p.src,
		frame: p.data(), packets: p.plan.Count(), until: time.Now().Add(timeout), delivery: p.delivery,
	})
	if queued {
		p.delivery.Stop()
	}
	return queued
}

func (q *pendingSession) add(f sessionFrame) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed || len(q.frames) >= maxPendingFrames || q.bytes+len(f.frame) > maxPendingBytes {
		return false
	}
	f.frame = slices.Clone(f.frame)
	q.frames = append(q.frames, f)
	q.bytes += len(f.frame)
	f.account.held.Add(int64(f.packets))
	return true
}

// take removes the frames that match and returns them in order.
func (q *pendingSession) take(match func(*sessionFrame) bool) (taken []sessionFrame) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.frames = slices.DeleteFunc(q.frames, func(f sessionFrame) bool {
		if !match(&f) {
			return false
		}
		q.bytes -= len(f.frame)
		f.account.held.Add(-int64(f.packets))
		taken = append(taken, f)
		return true
	})
	return taken
}

// close returns all waiting packets. Afterwards the queue accepts no more.
func (q *pendingSession) close() []sessionFrame {
	q.mu.Lock()
	q.closed = true
	q.mu.Unlock()
	return q.take(func(*sessionFrame) bool { return true })
}

// countFrom returns the number of frames that a node sent.
func (q *pendingSession) countFrom(from origin) (n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for i := range q.frames {
		if q.frames[i].from == from {
			n++
		}
	}
	return n
}

func (q *pendingSession) empty() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.frames) == 0
}

// holdStranger keeps a frame of a sender that is not on the network yet, if it opens a TCP
// connection, is for a group, or is sealed. node is nil for VXLAN. It reports whether the frame is held.
func (w *inbound) holdStranger(n *network, node *crypto.Peer, frame []byte) (held bool) {
	dst, src, etherType, payload, err := encap.ParseEthernet(frame)
	if err != nil || src.IsMulticast() || etherType != encap.EtherTypeIPv4 && etherType != encap.EtherTypeIPv6 {
		return false
	}
	ip, err := encap.ParseIP(payload)
	if err != nil || ip.EtherType() != etherType || n.refusesGroup(dst, ip) || !n.snap.Contains(ip.Src()) {
		return false
	}
	from := origin{node: node}
	if node == nil {
		// Anyone can send VXLAN: it must leave room for the packets of members.
		if !isSYN(ip) && !n.floods(ip) || n.held.Load() >= maxStrangers {
			return false
		}
		from.vtep = w.run.from
	}
	_, held = w.holdUnclaimed(n, from, dst, src, ip)
	return held
}

// holdUnclaimed keeps a packet whose source the directory does not have yet, or
// returns the reason to drop it.
func (w *inbound) holdUnclaimed(n *network, from origin, dst, src encap.MAC, ip encap.IP) (why Drop, held bool) {
	if !w.decapsulate(n, &ip) {
		return w.congestionDrop(), false
	}
	if n.unclaimed.countFrom(from) >= maxUnclaimedPerPeer {
		return DropHoldFull, false
	}
	frame := make([]byte, pkt.MetaLen+len(ip.Packet))
	copy(frame[pkt.MetaLen:], ip.Packet)
	pkt.SingleMeta(ip).Put(frame)
	held = n.unclaimed.add(sessionFrame{
		network: n.snap.ID, account: n.account, from: from, dst: dst, src: src, frame: frame, packets: 1,
		until: time.Now().Add(claimTimeout),
	})
	w.sw.retryAfterChange(n)
	return DropHoldFull, held
}

// removePendingLocked removes the packets that wait on a network, and returns how many
// wire packets they stood for. s.mu is held.
func (s *Switch) removePendingLocked(id string) (packets int) {
	ofNetwork := func(f *sessionFrame) bool { return f.network == id }
	for _, p := range s.sealedPeers {
		for _, f := range p.pending.take(ofNetwork) {
			packets += f.packets
		}
	}
	if a := s.accounts[id]; a != nil {
		for _, f := range slices.Concat(a.unclaimed.take(ofNetwork), a.keyless.take(ofNetwork), a.early.take(ofNetwork)) {
			packets += f.packets
		}
	}
	return packets
}

// sourceOf returns the inner source address of a packet behind its metadata.
func sourceOf(frame []byte) netip.Addr {
	ip, _ := encap.ParseIP(frame[pkt.MetaLen:]) // parsed before
	return ip.Src()
}
