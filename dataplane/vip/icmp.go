package vip

import (
	"encoding/binary"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// quoted returns the packet that an ICMP error quotes. It may end after the ports. ok
// is false if p is not an error, or is damaged.
func (p *packet) quoted() (q packet, ok bool) {
	q.Parsed, ok = p.Quoted()
	return q, ok && !p.IsFragment() && !p.Partial && p.icmpSum() == 0
}

// isFrom reports whether a quoted TCP segment has a sequence number. Every error
// quotes it (RFC 792), and an attacker has to guess it (RFC 5927 §4.1).
func (p *packet) isFrom(seq uint32) bool {
	return len(p.Packet) >= p.Transport+8 && binary.BigEndian.Uint32(p.Packet[p.Transport+4:]) == seq
}

// icmpSum returns the checksum of an ICMP message, which is 0 if it is correct.
func (p *packet) icmpSum() uint16 {
	if p.Is6() {
		return encap.Checksum(p.Packet[p.Transport:], p.PseudoSum(len(p.Packet)-p.Transport))
	}
	return encap.Checksum(p.Packet[p.Transport:], 0)
}

// updateICMPChecksum computes the checksum of an ICMP message.
func (p *packet) updateICMPChecksum() {
	sum := p.Packet[p.Transport+2 : p.Transport+4]
	sum[0], sum[1] = 0, 0
	binary.BigEndian.PutUint16(sum, p.icmpSum())
}

// icmpIn handles a packet without ports to the sandbox. If an ICMP error quotes a packet after NAT, the quote
// is changed back to the packet that the client sent.
func (t *Table) icmpIn(p *packet) Verdict {
	q, ok := p.quoted()
	if !ok {
		return Pass
	}
	var k key // of the answers to the quoted packet
	k.SetPacket(&q.Parsed, flowtrack.Out)
	f := t.find(&k)
	if f == nil {
		return Pass
	}
	if f.backend != nil && p.IsUnreachable() && !f.rejected.Load() {
		switch {
		case !f.outKey.IsTCP():
			if f.trustsError(p) && t.backendUnreachable(f) {
				return Consumed
			}
		case f.state.Load()&open == 0 && q.isFrom(f.isn):
			f.report(refused)
			return Consumed
		}
	}
	if p.Src() == f.inKey.Remote().Addr() {
		f.toClient.ApplyIP(&p.Parsed, flowtrack.Src) // the backend itself sent the error
	}
	f.toClient.Apply(&q.Parsed, flowtrack.Dst)
	p.updateICMPChecksum()
	return Translated
}

// trustsError reports whether an ICMP error may end the use of a UDP flow's backend.
// Once the backend has answered, only errors from the backend itself count: an attacker
// would have to guess only two ports. Flows to a removed backend end without an error.
func (f *flow) trustsError(p *packet) bool {
	return p.Src() == f.inKey.Remote().Addr() || f.state.Load()&replied == 0
}

// icmpOut handles a packet without ports from the sandbox. If an ICMP error quotes a packet from a VIP, the
// quote is changed back to the packet that the backend sent.
func (t *Table) icmpOut(p *packet) Verdict {
	if t.live.Load() == 0 {
		return Pass
	}
	q, ok := p.quoted()
	if !ok {
		return Pass
	}
	var k key // of the answers to the quoted packet
	k.SetPacket(&q.Parsed, flowtrack.In)
	k.Tag = outward
	f := t.find(&k)
	if f == nil {
		return Pass
	}
	f.toBackend.ApplyIP(&p.Parsed, flowtrack.Dst)
	f.toBackend.Apply(&q.Parsed, flowtrack.Src)
	p.updateICMPChecksum()
	return Translated
}

// backendUnreachable moves a UDP flow whose backend cannot be reached to the next
// backend, starting with the client's next datagram. If there is none it returns false,
// and the client gets the error.
func (t *Table) backendUnreachable(f *flow) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.find(&f.outKey) != f { // removed, replaced or retired
		return true
	}
	if f.attempt == nil { // restored: the next datagram begins an attempt
		t.remove(f)
		return true
	}
	next, selected := t.nextBackend(f, false)
	switch {
	case next != nil:
		f.backend.Closed() // next has replaced it
		next.backend.Opened()
		return true
	case selected == noBackend:
		f.attempt.Exhausted()
		f.markFailed(false)
		t.remove(f)
		return false
	}
	return true // the balancer handles the next datagram
}
