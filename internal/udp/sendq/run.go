package sendq

import (
	"net/netip"
	"syscall"

	"github.com/ovnd/ovnd/internal/udp/gso"
)

// SocketBuffer is the SO_SNDBUF in bytes for a UDP socket with queues. A larger buffer
// only moves waiting packets into the network card's queue, where they delay all others.
const SocketBuffer = 256 << 10

// Flows is a set of flows. Several flows share a bit, so the set may have false positives, but no false negatives.
// The upper 32 bits are for TCP.
type Flows uint64

// Flow returns the set with the flow of a hash.
func Flow(hash uint32) Flows { return 1 << (hash % 32) }

// IPFlow is Flow for a packet whose IP protocol is known. TCP may wait longer in a [Socket].
func IPFlow(hash uint32, protocol uint8) Flows {
	if protocol == syscall.IPPROTO_TCP {
		return Flow(hash) << 32
	}
	return Flow(hash)
}

// A Run is the datagrams of one send with UDP_SEGMENT.
type Run struct {
	To   netip.AddrPort // not valid for a connected socket
	From gso.Source     // the zero value leaves the choice to the system; a queue keeps the source of its first run
	Data []byte
	Size int   // bytes of each datagram but the last
	ECN  uint8 // may have DSCP too
	// Flows has the flows of the inner packets. A run without flows, such as a probe, is never queued.
	Flows Flows
}

// Cost returns about how many bytes of a send buffer the run takes. The kernel may split the
// run before the card's queue, and then charges the socket for an sk_buff for each datagram.
func (r Run) Cost() int { return len(r.Data) + r.Count()<<10 }

// Count returns the number of datagrams.
func (r Run) Count() int { return (len(r.Data) + r.Size - 1) / r.Size }

// after returns the run without its first n datagrams.
func (r Run) after(n int) Run {
	r.Data = r.Data[min(n*r.Size, len(r.Data)):]
	return r
}
