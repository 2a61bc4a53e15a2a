package dataplane

import (
	"bytes"
	"net/netip"
	"time"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

// icmpInterval is the minimum time between two ICMP errors of a kind from one worker to
// one port (RFC 1812 §4.3.2.8).
const icmpInterval = time.Millisecond

// An icmpLimit limits the rate of one kind of ICMP error.
type icmpLimit struct{ last time.Time }

// allow reports whether an error may be sent now, and counts it as sent.
func (l *icmpLimit) allow() bool {
	now := time.Now()
	if now.Sub(l.last) < icmpInterval {
		return false
	}
	l.last = now
	return true
}

// sendICMP delivers the ICMP error in t.icmp to the port p. size is its length after
// the metadata; 0 means that there is no error to send.
func (t *transmitter) sendICMP(n *network, p *Port, size int) {
	if size == 0 {
		return
	}
	n.ledgers[t.shard].originated.add(1, size)
	frame := t.icmp[:pkt.MetaLen+size]
	pkt.Meta{}.Put(frame)
	if t.deferICMP && p.stack != nil {
		select {
		case t.sw.retrier.deferred <- pendingICMP{to: p, frame: bytes.Clone(frame)}:
			p.writers[t.shard].count(nil, 1, size)
		default:
			n.ledgers[t.shard].drop(DropNoBuffers, 1)
		}
		return
	}
	p.writers[t.shard].write(frame, 1, size)
}

// sendTooBig tells the sender of orig, at the port p, that packets may have mtu bytes.
// It sends ICMP fragmentation needed (RFC 1191) or packet too big (RFC 8201), also for
// packets without DF: the sender's kernel then fragments, which a VTEP must not do (RFC
// 7348 §4.3).
func (t *transmitter) sendTooBig(n *network, p *Port, orig encap.IP, mtu int) {
	if !p.writers[t.shard].toobig.allow() {
		return
	}
	src, dst := orig.Src(), orig.Dst()
	from, b := n.gateway(src, dst), t.icmp[pkt.MetaLen:]
	if orig.Is6() {
		t.sendICMP(n, p, encap.PutPacketTooBig(b, orig, mtu, from))
	} else {
		t.sendICMP(n, p, encap.PutFragNeeded(b, orig, mtu, from))
	}
}

// tooBigForUnderlay handles a batch whose datagrams do not fit the path to their
// destination: it tells the sender of the first packet.
func (t *transmitter) tooBigForUnderlay(b *batch) {
	mtu, err := t.sw.under.MTU(b.to)
	if err != nil {
		t.sw.log.Warn("the underlay refuses packets as too big", "peer", b.to.AddrPort(), "error", err)
		return
	}
	v6 := b.to.AddrPort().Addr().Is6()
	if b.session != nil {
		// The packet is already encrypted. The sender of the next one gets the
		// error.
		b.node.setMTU(encap.EncryptedInnerMTU(mtu, v6), time.Now())
		return
	}
	orig, err := encap.ParseIP(b.buf[b.prefix:min(b.size, b.n)])
	if err != nil {
		return
	}
	// The packet came from a port of this worker's table, which is still in use.
	if r := b.net.fib.At(orig.Src()); r.port != nil {
		b.net.undoPublished(b.to.AddrPort().Addr(), orig)
		t.sendTooBig(b.net, r.port, orig, encap.InnerMTU(mtu, v6))
	}
}

const (
	// maxAbsent is how many addresses without an endpoint a worker remembers.
	maxAbsent = 64
	// absentDelay is how long an address must be absent before senders are told,
	// because DNS may know a new endpoint shortly before the switch does. A TCP client
	// then fails when it repeats its SYN after a second, instead of after two minutes.
	// The delay starts again after absentTTL.
	absentDelay = 700 * time.Millisecond
	absentTTL   = 10 * time.Second
)

// absentTable is a hash table of destinations without an endpoint. Two of them in one
// slot evict each other. Their senders then wait for their own timeout.
type absentTable [maxAbsent]struct {
	addr  netip.Addr
	net   string
	since time.Time
}

// note records that addr has no endpoint, and reports whether it has been absent for
// absentDelay.
func (a *absentTable) note(n *network, addr netip.Addr, now time.Time) bool {
	b := addr.As16()
	e := &a[(int(b[14])<<8|int(b[15]))%maxAbsent]
	if e.addr != addr || e.net != n.snap.ID || now.Sub(e.since) > absentTTL {
		e.addr, e.net, e.since = addr, n.snap.ID, now
		return false
	}
	return now.Sub(e.since) >= absentDelay
}

// sendHostUnreachable tells the sender of orig, at the port p, that the destination
// has no endpoint: ICMP host unreachable, as a router sends when ARP gets no
// answer.
func (t *transmitter) sendHostUnreachable(n *network, p *Port, orig encap.IP) {
	src, dst := orig.Src(), orig.Dst()
	if !t.absent.note(n, dst, time.Now()) || !p.writers[t.shard].unreachable.allow() {
		return
	}
	t.sendICMP(n, p, encap.PutUnreachable(t.icmp[pkt.MetaLen:], orig, encap.HostUnreachable, n.gateway(src, dst)))
}
