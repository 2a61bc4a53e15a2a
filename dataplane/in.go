package dataplane

import (
	"bytes"
	"errors"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/dataplane/udp"
	"github.com/ovnd/ovnd/encap"
)

/* Inbound path

Functions stand in the order in which a datagram passes them:

 1. receive takes messages from the underlay's socket: runs of datagrams of one sender,
    joined by the kernel's GRO.
 2. message looks after the receive queue (aqm.go) and cuts a run into datagrams.
 3. handle tells VXLAN, sealed datagrams and handshakes apart; open decrypts.
 4. datagram compares one with the previous one. Only the first of equal ones is checked
    (in_check.go): sender, network, addresses, and the port that it is for.
 5. deliver joins packets into super-packets (package pkt) for the port.
 6. endRun counts the datagrams that were treated alike.
*/

// flushWritesAt is how many bytes are received before those that came first are
// written to devices.
const flushWritesAt = 384 << 10

// An inbound is the half of a worker that receives from the underlay and writes to
// local ports.
type inbound struct {
	sw        *Switch
	shard     int // index of its counters
	recv      *udp.Receiver
	relayed   bool   // datagrams come via relays instead of recv
	port      uint16 // from which the current message came
	last      heardSession
	joiner    *pkt.Joiner
	tx        *transmitter // shared with the worker; answers ARP
	tunWriter *tunWriter   // shared with the worker
	opened    crypto.Opened
	current   int // number of the current message
	queue     queueManager
	marking   bool // run.ecn is set to "congestion experienced" because of the receive queue
	run       groRun
	// headers is the memory of run.header and run.addrs: delivery rewrites a packet
	// in place, and puts its metadata where the header was.
	headers [plainPrefix + 2*16]byte
	taps    []*Tap // of the switch, during receive
	tapped  []byte // copy of the current datagram, for them
}

// A groRun is a run of datagrams for which all decisions are the same: equal outer
// source and ECN, session, header up to the inner packet, inner addresses and
// protocol.
type groRun struct {
	from     netip.Addr
	ecn      uint8
	session  *crypto.Session // nil: VXLAN
	header   []byte          // before the inner packet; nil if the run cannot continue
	addrs    []byte          // inner source and destination
	protocol uint8           // inner
	verdict  verdict
	packets  int
	bytes    int
	joining  bool // the last datagram went to the joiner unchanged
	partial  bool // inner transport checksums are partial
}

// A verdict is the decision about a datagram: it is delivered to port or to its group,
// consumed, held, or dropped for the reason why. Without net it belongs to no network.
type verdict struct {
	net      *network
	traffic  []traffic // of the sender, by shard
	port     *Port
	why      Drop
	group    bool // it is multicast or broadcast
	consumed bool
	held     bool
	docker   bool // the sender is a Docker node
}

func (v *verdict) delivers() bool { return v.port != nil || v.group }

// writer returns where a goroutine delivers the datagram.
func (v *verdict) writer(shard int) pkt.Writer {
	if v.group {
		return &v.net.groups.writers[shard]
	}
	return &v.port.writers[shard]
}

func newInbound(f *forwarder, recv *udp.Receiver) *inbound {
	return &inbound{sw: f.sw, shard: f.shard, recv: recv, joiner: pkt.NewJoiner(), tx: f.tx, tunWriter: f.tunWriter}
}

// receive handles the messages of one system call. It returns their size in bytes,
// and whether more may wait.
func (w *inbound) receive() (bytes int, more bool) {
	n, more, err := w.recv.Receive()
	switch {
	case errors.Is(err, unix.EAGAIN), errors.Is(err, udp.ErrClosed):
		return 0, false
	case err != nil:
		// The cause is unknown. The pause prevents a persistent error from using a
		// whole CPU.
		w.sw.log.Warn("cannot receive packets from the underlay", "error", err)
		time.Sleep(10 * time.Millisecond)
		return 0, false
	}
	t := w.sw.table.Load() // after the call, so that it is not older than the packets
	w.taps = w.sw.allTaps()
	unwritten := 0
	for w.current = range n {
		m := w.recv.Message(w.current)
		w.message(t, m)
		bytes += len(m.Data)
		unwritten += len(m.Data)
		if unwritten >= flushWritesAt {
			w.tunWriter.flush()
			unwritten = 0
		}
	}
	w.endRun()
	w.joiner.Flush()
	w.tunWriter.flush()
	w.queue.emptied = w.queue.emptied || !more
	return bytes, more
}

// message handles a run of datagrams from one sender.
func (w *inbound) message(t *table, m udp.Message) {
	if m.From != w.run.from || m.ECN != w.run.ecn {
		w.endRun()
		w.run.from, w.run.ecn = m.From, m.ECN
	}
	w.port = m.Port
	b := m.Data
	if len(b) >= bulkRun {
		if now := time.Now(); w.queue.checkDue(len(b), now) && w.queue.shouldMark(w.recv.Queued(w.current), now) {
			w.mark(t, b[:m.SegSize:m.SegSize])
			b = b[m.SegSize:]
		}
	}
	if m.Truncated && len(b) > 0 {
		whole := (len(b) - 1) / m.SegSize * m.SegSize
		w.count(verdict{why: DropTruncated}, 1, len(b)-whole)
		b = b[:whole]
	}
	for len(b) > 0 {
		n := min(m.SegSize, len(b))
		if w.sw.sessions != nil {
			n = max(n, sessionRun(b, m.SegSize), relayedRun(b, m.SegSize))
		}
		w.handle(t, b[:n:n], m.SegSize)
		b = b[n:]
	}
	if len(m.Data) == 0 {
		w.handle(t, nil, 0)
	}
}

// mark handles one datagram with a congestion mark, because the receive queue is too
// long. The sender notices it by ECN or by a loss.
func (w *inbound) mark(t *table, b []byte) {
	w.endRun()
	ecn := w.run.ecn
	w.run.ecn, w.marking = encap.ECNCE, true
	w.handle(t, b, len(b))
	w.endRun()
	w.run.ecn, w.marking = ecn, false
}

// handle handles one datagram, or several of one session. All but the last have size
// bytes.
func (w *inbound) handle(t *table, b []byte, size int) {
	if w.taps != nil {
		addWire(w.taps, TappedPacket{Peer: w.run.from}, b, size)
	}
	kind, ok := crypto.ParseType(b)
	switch {
	case isRelayed(b) && w.sw.traversal != nil:
		w.relayedDatagrams(t, b, size)
	case !ok || w.sw.sessions == nil:
		w.datagram(t, nil, b)
	case kind == crypto.Transport:
		w.open(t, b, size)
	default:
		ok := w.handshake(t, b)
		w.tapHandshake(b, ok)
		w.count(verdict{why: DropHandshake, consumed: ok}, 1, len(b))
	}
}

// open decrypts datagrams of one session in place, drops replayed ones and passes
// on the rest.
func (w *inbound) open(t *table, b []byte, size int) {
	count := (len(b) + size - 1) / size
	session := w.sw.sessions.Receiving(crypto.Index(b))
	if session == nil {
		w.count(verdict{why: DropUnknownSession}, count, len(b))
		return
	}
	r := &w.opened
	n := session.Open(b, size, r)
	if n < count {
		w.count(verdict{why: DropBadSealed}, count-n, min((count-n)*size, len(b)))
	}
	if n == 0 {
		return
	}
	session.Accept(r.Counters[:n], r.Fresh[:n])
	if slices.Contains(r.Fresh[:n], true) {
		w.heard(t, session)
	}
	for i, b := range r.Plaintexts[:n] {
		switch {
		case !r.Fresh[i]:
			w.count(verdict{why: DropReplayed}, 1, len(b))
		case len(b) == 0:
			w.count(verdict{consumed: true}, 1, 0) // a keepalive
		default:
			w.datagram(t, session, b)
		}
	}
	clear(r.Plaintexts[:n])
}

// datagram handles one VXLAN datagram or, if session is set, the content of an
// encrypted one. If the datagram is similar to the previous one, it gets the same
// verdict.
func (w *inbound) datagram(t *table, session *crypto.Session, b []byte) {
	if w.taps != nil {
		w.datagramTapped(t, session, b)
		return
	}
	w.checkDatagram(t, session, b)
}

func (w *inbound) checkDatagram(t *table, session *crypto.Session, b []byte) {
	r := &w.run
	if r.session == session && r.joining && r.sameHeader(b) && w.joiner.Extend(b[len(r.header):], r.partial) {
		r.packets++
		r.bytes += len(b) - len(r.header)
		return
	}
	ip, ok := r.continuedBy(session, b)
	if !ok {
		w.endRun()
		ip = w.beginRun(t, session, b)
	}
	r.packets++
	r.bytes += max(len(b)-prefixLen(session), 0)
	if r.verdict.delivers() {
		w.deliver(b, ip)
	}
}

// sameHeader reports whether b has the run's header.
func (r *groRun) sameHeader(b []byte) bool {
	return r.header != nil && len(b) > len(r.header) && string(b[:len(r.header)]) == string(r.header)
}

// continuedBy parses b, and reports whether the run's verdict applies to it.
func (r *groRun) continuedBy(session *crypto.Session, b []byte) (encap.IP, bool) {
	if r.session != session || !r.sameHeader(b) {
		return encap.IP{}, false
	}
	ip, err := encap.ParseIP(b[len(r.header):])
	if err != nil {
		return encap.IP{}, false
	}
	return ip, ip.Protocol == r.protocol && bytes.Equal(addrsOf(ip), r.addrs)
}

// addrsOf returns the source and destination address as bytes of the packet.
func addrsOf(ip encap.IP) []byte {
	if ip.Is6() {
		return ip.Packet[8:40]
	}
	return ip.Packet[12:20]
}

// beginRun checks a datagram that differs from the previous one.
func (w *inbound) beginRun(t *table, session *crypto.Session, b []byte) (ip encap.IP) {
	r := &w.run
	r.session = session
	partial := false
	if session == nil {
		r.verdict, ip = w.checkPlain(t, b)
	} else {
		r.verdict, ip, partial = w.checkSealed(t, session, b)
	}
	if ip.Packet != nil && ip.Protocol != encap.ProtocolICMPv6 {
		n := copy(w.headers[:], b[:prefixLen(session)])
		m := copy(w.headers[n:], addrsOf(ip))
		r.header, r.addrs, r.protocol = w.headers[:n], w.headers[n:n+m], ip.Protocol
		r.partial = partial
	}
	return ip
}

// prefixLen returns the number of bytes before the inner packet.
func prefixLen(session *crypto.Session) int {
	if session == nil {
		return plainPrefix
	}
	return innerAt
}

// deliver passes a packet to the receivers of the run's verdict, through the joiner.
func (w *inbound) deliver(b []byte, ip encap.IP) {
	v := &w.run.verdict
	w.run.joining = w.run.ecn == encap.ECNNotECT
	if !w.decapsulate(v.net, &ip) {
		v.net.ledgers[w.shard].drop(w.congestionDrop(), 1)
		return
	}
	// The metadata overwrites the Ethernet header. The frame may have padding
	// behind the packet, and priority tags before it.
	at := cap(b) - cap(ip.Packet) - pkt.MetaLen
	w.joiner.Add(v.writer(w.shard), b[at:], ip, w.run.partial)
}

// decapsulate applies the outer header and the network's options to the inner
// packet: the congestion mark (RFC 6040), a Docker node's port on the ingress
// network, and the MSS of a SYN. It returns false for a packet that met congestion
// and cannot carry the mark: it must be dropped.
func (w *inbound) decapsulate(n *network, ip *encap.IP) bool {
	if w.run.ecn != encap.ECNNotECT {
		inner := ip.ECN()
		ecn, drop := encap.ECNInner(w.run.ecn, inner)
		if drop {
			return false
		}
		if ecn != inner {
			ip.SetECN(ecn)
		}
	}
	if w.run.verdict.docker && n.snap.Ingress {
		n.toTarget(*ip)
	}
	if isSYN(*ip) {
		if field := pkt.PartialChecksum(*ip); field >= 0 {
			_ = encap.CompleteChecksum(ip.Packet, ip.Transport, field)
		}
		clampMSS(n.mtu, *ip, ip.Packet)
	}
	return true
}

// congestionDrop returns the reason to drop a packet that cannot carry a congestion
// mark.
func (w *inbound) congestionDrop() Drop {
	if w.marking {
		return DropQueue
	}
	return DropECN
}

// count accounts for datagrams that carry no packet of a network.
func (w *inbound) count(v verdict, packets, size int) {
	w.endRun()
	w.run.verdict, w.run.packets, w.run.bytes = v, packets, size
	w.endRun()
}

// endRun accounts for the run's datagrams and begins an empty one.
func (w *inbound) endRun() {
	r := &w.run
	if r.packets > 0 {
		l := &w.sw.strays[w.shard]
		if r.verdict.net != nil {
			l = &r.verdict.net.ledgers[w.shard]
		}
		l.wireIn.add(r.packets, r.bytes)
		if r.verdict.traffic != nil {
			r.verdict.traffic[w.shard].in.add(r.packets, r.bytes)
		}
		switch {
		case r.verdict.consumed:
			l.consumed.add(r.packets, r.bytes)
		case r.verdict.held:
		case !r.verdict.delivers():
			l.drop(r.verdict.why, r.packets)
		}
	}
	*r = groRun{from: r.from, ecn: r.ecn}
}
