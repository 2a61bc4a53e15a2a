package vip

import (
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// In handles a packet for the port's sandbox (reverse NAT). frame is a super-packet
// after its metadata, or the first piece of one, with its headers. In may rewrite the
// packet. It returns Pass, Translated or Consumed.
func (t *Table) In(frame []byte) Verdict {
	var p packet
	switch {
	case !p.locate(frame):
		return Pass
	case p.FragmentOffset != 0:
		return t.fragmentIn(frame, &p)
	case !p.HasPorts():
		return t.icmpIn(&p)
	}
	var k key
	k.SetPacket(&p.Parsed, flowtrack.In)
	f := t.find(&k)
	if f == nil {
		if p.MoreFragments && p.Protocol == encap.ProtocolUDP {
			t.noteFirstFragment(&p, nil)
		}
		return Pass
	}
	if p.Protocol == encap.ProtocolUDP {
		if f.state.Load()&replied == 0 {
			f.setAndSave(replied)
		}
	} else {
		if f.state.Load()&open == 0 {
			if v := f.synAnswer(&p); v != Translated {
				return v
			}
		} else {
			f.track(&p, f.ack.Load(), finIn, &f.inEnd)
		}
		if tcp := p.TCP(); tcp.Flags()&encap.TCPFlagRST == 0 && f.acked.Load() != tcp.Ack() {
			f.acked.Store(tcp.Ack())
		}
		if f.unacked.Load() { // if this segment does not acknowledge everything, a retransmission sets it again
			f.unacked.Store(false)
		}
	}
	f.touch()
	f.translate(&p, &f.toClient, flowtrack.Src)
	return Translated
}

// Refuse tells the table that a fault refuses a packet of the sandbox, after NAT. The refusal then reaches the client:
// a retry at the next backend would hide the fault.
func (t *Table) Refuse(ip encap.IP) {
	var k key
	k.SetPacket(&flowtrack.Parsed{IP: ip}, flowtrack.Out)
	if f := t.find(&k); f != nil {
		f.rejected.Store(true)
	}
}

// synAnswer handles a packet of a flow whose SYN is still unanswered.
func (f *flow) synAnswer(p *packet) Verdict {
	tcp := p.TCP()
	const kinds = encap.TCPFlagSYN | encap.TCPFlagACK | encap.TCPFlagRST
	ours := tcp.Ack() == f.isn+1
	switch tcp.Flags() & kinds {
	case encap.TCPFlagSYN | encap.TCPFlagACK:
		if ours {
			if !f.accept() {
				return Pass // too late: another backend has the flow
			}
			return Translated
		}
	case encap.TCPFlagACK:
		if ours { // gVisor's answer to a repeated SYN. Without NAT the client would reset the handshake
			return Translated
		}
	case encap.TCPFlagRST | encap.TCPFlagACK:
		if ours && f.backend != nil && !f.rejected.Load() {
			f.report(refused)
			return Consumed
		}
		if ours {
			f.setAndSave(reset | exact)
			return Translated
		}
	}
	// The packet belongs to another connection that the client has with the backend
	// from the same port, or it answers the SYN because of such a connection (RFC 9293
	// §3.10.7.4). If that connection is an old one, the client resets it.
	f.report(collided)
	return Pass
}
