package dataplane

import (
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/dataplane/udp"
	"github.com/ovnd/ovnd/encap"
)

const (
	// maxTaps limits the taps of a switch, because the workers copy the packets.
	maxTaps = 8
	// tapPackets and tapBytes limit the packets that wait for Tap.Read. Further packets
	// are counted, but not copied.
	tapPackets = 1 << 14
	tapBytes   = 16 << 20
)

// ErrTaps means that the switch has the maximum number of taps.
var ErrTaps = errors.New("data plane: eight captures run on this node already: end one of them first")

// TapConfig selects the packets that a [Tap] copies.
type TapConfig struct {
	// NetworkID limits the tap to one network, and EndpointIDs to some of its ports.
	// Addrs are the addresses of these endpoints: they select packets that reached no
	// port, and those of the underlay.
	NetworkID   string
	EndpointIDs []string
	Addrs       []netip.Addr
	// Underlay copies the datagrams between nodes instead of the packets at ports.
	// They are copied before they are sealed, and after they were opened.
	Underlay bool
	// Wire, with Underlay, copies the datagrams as they are on the wire instead. It ignores NetworkID.
	Wire bool
	// DropsOnly copies only packets that were dropped.
	DropsOnly bool
	// Snaplen is the maximum number of bytes to copy from each packet.
	Snaplen int
	// Match selects packets by their IP packet, whose end may be missing. nil: all.
	// Workers call it.
	Match func(ip []byte) bool
}

// A TappedPacket is a copy of a packet or super-packet.
type TappedPacket struct {
	Time      time.Time
	NetworkID string
	// Port is the name of the endpoint that sent or received the packet; "" for a
	// packet that met no port, and for the underlay.
	Port string
	// Sent means sent by the endpoint, or by this node to the underlay.
	Sent bool
	// Data begins with the IP packet, or on the underlay with the Ethernet frame. Length
	// is its own length in bytes.
	Data   []byte
	Length int
	// Of the underlay: the other node's address, the network's VNI, and whether the
	// datagram is sealed on the wire. Raw means that Data is the UDP payload: of a
	// handshake, of a datagram without a VXLAN header, or of any datagram with TapConfig.Wire.
	Peer   netip.Addr
	VNI    encap.VNI
	Sealed bool
	Raw    bool
	// Drop is the reason why the packet was dropped; "" if it was not.
	Drop string
}

// A Tap copies packets that pass through a switch, up to a limit. If the reader is too
// slow it loses copies, but forwarding never waits.
type Tap struct {
	sw  *Switch
	cfg TapConfig

	mu      sync.Mutex
	packets []TappedPacket
	bytes   []byte // of packets' Data
	spare   []byte // the other buffer
	lost    uint64
}

// AddTap starts to copy packets. It returns [ErrTaps] if the switch has too many taps.
func (s *Switch) AddTap(cfg TapConfig) (*Tap, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, errClosed
	}
	taps := s.allTaps()
	if len(taps) == maxTaps {
		return nil, ErrTaps
	}
	t := &Tap{sw: s, cfg: cfg}
	taps = append(slices.Clone(taps), t)
	s.taps.Store(&taps)
	return t, nil
}

// Close ends the tap.
func (t *Tap) Close() {
	t.sw.mu.Lock()
	defer t.sw.mu.Unlock()
	taps := slices.DeleteFunc(slices.Clone(t.sw.allTaps()), func(o *Tap) bool { return o == t })
	if len(taps) == 0 {
		t.sw.taps.Store(nil)
		return
	}
	t.sw.taps.Store(&taps)
}

// Read returns the packets since the last Read, and how many could not be copied since
// the tap was added. The packets are valid until the next Read.
func (t *Tap) Read() (packets []TappedPacket, lost uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	packets = t.packets
	t.packets = nil
	t.bytes, t.spare = t.spare[:0], t.bytes
	return packets, t.lost
}

// allTaps returns the switch's taps. It must not be changed.
func (s *Switch) allTaps() []*Tap {
	if taps := s.taps.Load(); taps != nil {
		return *taps
	}
	return nil
}

// wantsPort reports whether the tap copies packets at a port.
func (t *Tap) wantsPort(p *Port) bool {
	return !t.cfg.Underlay && (t.cfg.NetworkID == "" || t.cfg.NetworkID == p.cfg.NetworkID) &&
		(len(t.cfg.EndpointIDs) == 0 || slices.Contains(t.cfg.EndpointIDs, p.cfg.EndpointID))
}

// wantsLost reports whether the tap copies an IP packet that was dropped between two
// ports of a network.
func (t *Tap) wantsLost(networkID string, ip []byte) bool {
	if t.cfg.Underlay || t.cfg.NetworkID != "" && t.cfg.NetworkID != networkID {
		return false
	}
	return t.wantsAddrs(ip)
}

// wantsAddrs reports whether an IP packet is from or to an endpoint that the tap has selected.
func (t *Tap) wantsAddrs(ip []byte) bool {
	if len(t.cfg.EndpointIDs) == 0 {
		return true
	}
	p, err := encap.ParseIP(ip)
	return err == nil && (slices.Contains(t.cfg.Addrs, p.Src()) || slices.Contains(t.cfg.Addrs, p.Dst()))
}

// add copies a packet that consists of pieces. The first piece has the IP header at
// offset ipAt; a negative ipAt means that there is none.
func (t *Tap) add(p TappedPacket, ipAt int, pieces ...[]byte) {
	if t.cfg.DropsOnly && p.Drop == "" {
		return
	}
	if t.cfg.Match != nil && (ipAt < 0 || ipAt > len(pieces[0]) || !t.cfg.Match(pieces[0][ipAt:])) {
		return
	}
	p.Time = time.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.packets) >= tapPackets || len(t.bytes) >= tapBytes {
		t.lost++
		return
	}
	at, room := len(t.bytes), t.cfg.Snaplen
	for _, b := range pieces {
		p.Length += len(b)
		n := min(len(b), room)
		t.bytes = append(t.bytes, b[:n]...)
		room -= n
	}
	p.Data = t.bytes[at:]
	t.packets = append(t.packets, p)
}

// forwardTapped forwards one super-packet from a port, and copies it to taps together
// with the result.
func (f *forwarder) forwardTapped(taps []*Tap, p *packet) {
	wanted := slices.ContainsFunc(taps, func(t *Tap) bool { return t.wantsPort(p.port) })
	if !wanted || len(p.frame) < pkt.MetaLen {
		f.forwardPacket(p)
		return
	}
	sent := slices.Clone(p.frame[pkt.MetaLen:]) // NAT may change the packet
	f.dropped = numDrops
	f.forwardPacket(p)
	tapped := tappedAt(p.port, true)
	if f.dropped != numDrops {
		tapped.Drop = f.dropped.String()
	}
	f.dropped = numDrops // a balancer may have sent this one on for another
	for _, t := range taps {
		if t.wantsPort(p.port) {
			t.add(tapped, 0, sent)
		}
	}
}

// tappedAt describes a packet at a port.
func tappedAt(p *Port, sent bool) TappedPacket {
	return TappedPacket{NetworkID: p.cfg.NetworkID, Port: p.cfg.Name, Sent: sent}
}

// tap copies a packet that was written to the port, in pieces that begin with its
// metadata. err is the result of the write.
func (w *portWriter) tap(err error, pieces ...[]byte) {
	p := tappedAt(w.Port, false)
	if err != nil {
		p.Drop = writeDrop(err).String()
	}
	rest := slices.Clone(pieces)
	rest[0] = rest[0][pkt.MetaLen:]
	for _, t := range w.sw.allTaps() {
		if t.wantsPort(w.Port) {
			t.add(p, 0, rest...)
		}
	}
}

// tapPieces is tap for the pieces of a write.
func (w *portWriter) tapPieces(err error, pieces []unix.Iovec) {
	if w.sw.taps.Load() == nil {
		return
	}
	list := make([][]byte, len(pieces))
	for i := range pieces {
		list[i] = unsafeBytes(&pieces[i])
	}
	w.tap(err, list...)
}

// sendTapped sends a batch, and copies its datagrams, as they were before encryption,
// to taps together with the result.
func (t *transmitter) sendTapped(taps []*Tap, b *batch) {
	was := *b // send clears it
	was.buf = slices.Clone(b.buf[:b.n])
	sent, why := t.sendBatch(b)
	p := TappedPacket{NetworkID: was.net.snap.ID, Sent: true, Sealed: was.session != nil}
	if was.to != nil {
		p.Peer = was.to.AddrPort().Addr()
	} else {
		p.Peer = was.path.vtep // via a relay over TCP
	}
	addWire(taps, TappedPacket{Peer: p.Peer, Sent: true}, b.buf[:min(was.n, sent*was.size)], was.size)
	for i, d := range slices.Collect(slices.Chunk(was.buf, was.size)) {
		if i >= sent {
			p.Drop = why.String()
			addLost(taps, p.NetworkID, d[was.prefix:len(d)-(was.extra-was.prefix)], why)
		}
		if p.Sealed {
			d = d[crypto.HeaderLen : len(d)-crypto.TagLen]
		}
		addUnderlay(taps, p, d)
	}
}

// addUnderlay copies a datagram of a network to the taps of the underlay: a VXLAN
// datagram, or the content of a sealed one.
func addUnderlay(taps []*Tap, p TappedPacket, d []byte) {
	ipAt := encap.EthernetHeaderLen
	var frame []byte
	var ok bool
	if p.Sealed {
		p.VNI, frame, _, ok = parseSealed(d)
	} else {
		var err error
		p.VNI, frame, err = parsePlain(d)
		ok = err == nil || errors.Is(err, encap.ErrReserved)
	}
	if !ok {
		ipAt, frame, p.Raw = -1, d, true
	}
	var ip []byte
	if ok && len(frame) > ipAt {
		ip = frame[ipAt:]
	}
	for _, t := range taps {
		if t.wantsContent(p.NetworkID) && t.wantsAddrs(ip) {
			t.add(p, ipAt, frame)
		}
	}
}

// wantsContent reports whether the tap copies the decrypted datagrams of a network, or of none.
func (t *Tap) wantsContent(networkID string) bool {
	return t.cfg.Underlay && !t.cfg.Wire && slices.Contains([]string{"", networkID}, t.cfg.NetworkID)
}

// addWire copies datagrams, unchanged, to the taps of the wire. All but the last have size bytes.
func addWire(taps []*Tap, p TappedPacket, datagrams []byte, size int) {
	p.Raw = true
	for _, t := range taps {
		if !t.cfg.Wire {
			continue
		}
		for d := range slices.Chunk(datagrams, max(size, 1)) {
			t.add(p, -1, d)
		}
	}
}

// tapSent copies datagrams that were sent outside a batch to the taps of the wire.
func (s *Switch) tapSent(to *udp.Addr, datagrams []byte, size int) {
	if taps := s.allTaps(); taps != nil {
		addWire(taps, TappedPacket{Peer: to.AddrPort().Addr(), Sent: true}, datagrams, size)
	}
}

// addLost copies an IP packet that was dropped between two ports.
func addLost(taps []*Tap, networkID string, ip []byte, why Drop) {
	for _, t := range taps {
		if t.wantsLost(networkID, ip) {
			t.add(TappedPacket{NetworkID: networkID, Drop: why.String()}, 0, ip)
		}
	}
}

// datagramTapped handles a datagram, and copies it to taps together with the result.
func (w *inbound) datagramTapped(t *table, session *crypto.Session, b []byte) {
	w.tapped = append(w.tapped[:0], b...) // delivery changes it
	w.checkDatagram(t, session, b)
	b, v, taps := w.tapped, &w.run.verdict, w.taps
	p := TappedPacket{Peer: w.run.from, Sealed: session != nil}
	if v.net != nil {
		p.NetworkID = v.net.snap.ID
	}
	dropped := !v.delivers() && !v.consumed && !v.held
	if dropped {
		p.Drop = v.why.String()
	}
	addUnderlay(taps, p, b)
	if at := prefixLen(session); dropped && v.net != nil && len(b) > at {
		addLost(taps, p.NetworkID, b[at:], v.why)
	}
}

// tapHandshake copies a handshake message of the underlay.
func (w *inbound) tapHandshake(b []byte, ok bool) {
	p := TappedPacket{Peer: w.run.from, Raw: true}
	if !ok {
		p.Drop = DropHandshake.String()
	}
	for _, t := range w.taps {
		if t.wantsContent("") && t.wantsAddrs(nil) {
			t.add(p, -1, b)
		}
	}
}
