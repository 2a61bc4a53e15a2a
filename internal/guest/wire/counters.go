package wire

import (
	"sync/atomic"

	"github.com/ovnd/ovnd/dataplane/drops"
)

// A Drop is the reason for dropping a packet.
type Drop uint8

// The reasons. Each dropped packet counts for one.
const (
	// DropMalformed: not an IPv4 packet.
	DropMalformed Drop = iota
	// DropQueueFull: the TLS connection is slower than its packets; the queue is full, or its delay lasts.
	DropQueueFull
	// DropSend: the kernel refused a datagram, or its line is full.
	DropSend
	// DropBadSealed: a datagram that is damaged, forged, or of no link.
	DropBadSealed
	// DropReplayed: a datagram that was received before, or is too old to tell.
	DropReplayed
	// DropNoEndpoint: from or to an address that the guest does not have.
	DropNoEndpoint
	// DropBandwidth: beyond the invitation's bandwidth.
	DropBandwidth
	// DropDisconnected: there is no connection.
	DropDisconnected
	// DropUnverified: a probe beyond the limit for addresses that have not returned a cookie.
	DropUnverified
	// DropOverflow: the kernel had no room in the socket's receive buffer.
	DropOverflow
	dropReasons
)

var dropNames = [dropReasons]string{
	"guest_malformed", "guest_queue_full", "guest_send", "guest_bad_sealed", "guest_replayed", "guest_address", "guest_bandwidth", "guest_disconnected",
	"guest_unverified", "guest_receive_overflow",
}

// Counters count the wire packets of one end. Packets given to [Link.Send] are sent or dropped. Those
// that arrive are received or dropped; the receiver may still drop a received one. The zero value is
// ready, and all methods are safe for concurrent use.
type Counters struct {
	rxPackets, rxBytes, txPackets, txBytes atomic.Uint64
	drops                                  [dropReasons]atomic.Uint64
	sockets                                drops.Counters // has DropOverflow
}

// Stats are the values of [Counters]. Bytes are those of inner IP packets.
type Stats struct {
	RxPackets, RxBytes, TxPackets, TxBytes uint64
	Drops                                  map[string]uint64 // by reason, without zeros
}

// Drop counts dropped packets.
func (c *Counters) Drop(why Drop, packets int) { c.drops[why].Add(uint64(packets)) }

func (c *Counters) dropped(why Drop) uint64 {
	n := c.drops[why].Load()
	if why == DropOverflow {
		n += c.sockets.Count(drops.SocketOverflow)
	}
	return n
}

func (c *Counters) sent(packets, bytes int) {
	c.txPackets.Add(uint64(packets))
	c.txBytes.Add(uint64(bytes))
}

func (c *Counters) received(packets, bytes int) {
	c.rxPackets.Add(uint64(packets))
	c.rxBytes.Add(uint64(bytes))
}

// Add adds the values of other.
func (c *Counters) Add(other *Counters) {
	c.rxPackets.Add(other.rxPackets.Load())
	c.rxBytes.Add(other.rxBytes.Load())
	c.txPackets.Add(other.txPackets.Load())
	c.txBytes.Add(other.txBytes.Load())
	for why := range c.drops {
		c.drops[why].Add(other.dropped(Drop(why)))
	}
}

// Stats returns the present values.
func (c *Counters) Stats() Stats {
	s := Stats{
		RxPackets: c.rxPackets.Load(), RxBytes: c.rxBytes.Load(), TxPackets: c.txPackets.Load(), TxBytes: c.txBytes.Load(),
		Drops: make(map[string]uint64),
	}
	for why, name := range dropNames {
		if n := c.dropped(Drop(why)); n > 0 {
			s.Drops[name] = n
		}
	}
	return s
}
