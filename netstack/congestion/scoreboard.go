package congestion

import (
	"sort"
	"time"
)

// A Range is the sequence numbers from Start to End-1.
type Range struct{ Start, End uint32 }

// Before reports whether sequence number a comes before b.
func Before(a, b uint32) bool { return int32(a-b) < 0 }

type packetState uint8

const (
	inFlight packetState = iota
	lost                 // and not yet resent
	delivered
	packetStates
)

// A packet is a wire packet that the cumulative ACK has not passed.
type packet struct {
	Range
	sentAt  time.Duration
	rtt     time.Duration // that the path had then
	serial  uint64        // counts transmissions
	state   packetState
	resent  bool
	suspect bool // it was declared lost
}

// A scoreboard has the unacknowledged packets in the order of their sequence numbers.
type scoreboard struct {
	buf    []packet
	first  int // packets before it are acknowledged
	count  [packetStates]int
	serial uint64
}

func (b *scoreboard) packets() []packet { return b.buf[b.first:] }

// add records the first transmission of r.
func (b *scoreboard) add(r Range, now, rtt time.Duration) {
	if len(b.buf) == cap(b.buf) && b.first >= len(b.buf)/2 {
		b.buf = b.buf[:copy(b.buf, b.packets())]
		b.first = 0
	}
	b.serial++
	b.buf = append(b.buf, packet{Range: r, sentAt: now, rtt: rtt, serial: b.serial})
	b.count[inFlight]++
}

// resend records a retransmission of p.
func (b *scoreboard) resend(p *packet, now, rtt time.Duration) {
	b.serial++
	p.sentAt, p.rtt = now, rtt
	p.serial, p.resent = b.serial, true
	b.set(p, inFlight)
}

func (b *scoreboard) set(p *packet, s packetState) {
	b.count[p.state]--
	b.count[s]++
	p.state = s
}

// setAll moves all packets from one state to another.
func (b *scoreboard) setAll(from, to packetState) {
	packets := b.packets()
	for i := range packets {
		if packets[i].state == from {
			b.set(&packets[i], to)
		}
	}
}

// within returns the packets that r covers completely.
func (b *scoreboard) within(r Range) []packet {
	packets := b.packets()
	packets = packets[sort.Search(len(packets), func(i int) bool { return !Before(packets[i].Start, r.Start) }):]
	return packets[:sort.Search(len(packets), func(i int) bool { return Before(r.End, packets[i].End) })]
}

// forget removes the sequence numbers before ack.
func (b *scoreboard) forget(ack uint32) {
	for ; b.first < len(b.buf); b.first++ {
		p := &b.buf[b.first]
		if Before(ack, p.End) {
			if Before(p.Start, ack) {
				p.Start = ack
			}
			return
		}
		b.count[p.state]--
	}
}
