package dataplane

import (
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

// mtu returns the size of the largest inner packet for p's next hop.
func (p *packet) mtu() int {
	if node := p.to.via.node; node != nil {
		return p.net.sealedMTU(node)
	}
	if path := p.to.via.vtep.path.Load(); path != nil {
		return path.innerMTU(p.net.mtu, encap.PlainOverhead)
	}
	return p.net.mtu
}

// tooBigForPath handles a packet that fits its network but not the path to its next hop, as a
// router would: it fragments the packet if that is allowed, and tells the sender otherwise.
func (f *forwarder) tooBigForPath(p *packet, mtu int) {
	atomic := p.ip.Is6() || encap.IPv4(p.ip.Packet).DontFragment()
	if p.ip.Is6() || atomic && !p.tooBigBySealing(mtu) {
		f.drop(p.port, DropTooBig, p.plan.Count())
		f.tx.sendTooBig(p.net, p.port, p.ip, mtu)
		return
	}
	if need := p.plan.Len() + pkt.MetaLen + mtu; len(f.fragments) < need {
		f.fragments = make([]byte, need)
	}
	whole, frame := f.fragments[:p.plan.Len()], f.fragments[p.plan.Len():]
	pkt.Meta{}.Put(frame)
	p.net.ledgers[f.shard].consumed.add(p.plan.Count(), p.plan.WireLen())
	for i := range p.plan.Count() {
		n := p.plan.Put(whole, nil, 0, i, i+1)
		if atomic { // its ID need not be unique (RFC 6864)
			f.fragmentID++
			encap.IPv4(whole).SetID(f.fragmentID)
		}
		for fragment := range encap.IPv4(whole[:n]).Fragments(frame[pkt.MetaLen:], mtu) {
			part := packet{net: p.net, port: p.port, src: p.src, to: p.to, known: p.known, frame: frame[:pkt.MetaLen+len(fragment)]}
			f.sendFragment(&part)
		}
	}
}

func (f *forwarder) sendFragment(p *packet) {
	l := &p.net.ledgers[f.shard]
	l.originated.add(1, len(p.frame)-pkt.MetaLen)
	switch {
	case p.parse() != nil:
		l.drop(DropMalformed, 1)
	case p.to.via.node != nil:
		f.sendSealed(p)
	default:
		f.tx.addPlain(p)
	}
}
