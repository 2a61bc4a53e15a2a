package dataplane

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/internal/ether"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/dataplane/tun"
	"github.com/ovnd/ovnd/dataplane/uring"
	"github.com/ovnd/ovnd/encap"
)

const (
	// maxWrites limits the super-packets that wait to be written, and maxPieces their
	// pieces.
	maxWrites = 256
	maxPieces = 2048
)

// A tunWriter collects super-packets for devices of this node. It writes them one
// directly after the other, once all packets from a port or a receive call were read.
// So the receiver wakes once and finds the rest without sleeping again: a wake-up costs
// as much as copying a super-packet. Of consecutive acknowledgments only the last is
// written.
type tunWriter struct {
	ring     *uring.Ring // nil: one system call per super-packet
	queued   []tunWrite
	pieces   []unix.Iovec // of queued
	accepted uint64       // bytes that ports sent, since the start

	// The frames of one system call, for Ethernet devices.
	headers [uring.Entries]ether.Header
	framed  []unix.Iovec
}

// A tunWrite is one super-packet for a device.
type tunWrite struct {
	to      *portWriter
	device  device // has only its MACs until translate
	pieces  []unix.Iovec
	ip      encap.IP // zero if it came from the underlay
	packets int
	size    int // bytes of all wire packets
}

// translate applies NAT and finds the device. It returns false if nothing is left to write.
func (w *tunWrite) translate() bool {
	var first []byte
	if w.device, first = w.to.deviceFor(unsafeBytes(&w.pieces[0]), w.device.macs, w.packets, w.size); first == nil {
		return false
	}
	w.pieces[0] = pkt.Piece(first)
	return true
}

func newTUNWriter(ring *uring.Ring) *tunWriter {
	return &tunWriter{
		ring: ring, queued: make([]tunWrite, 0, maxWrites), pieces: make([]unix.Iovec, 0, maxPieces),
		framed: make([]unix.Iovec, 0, maxPieces+uring.Entries),
	}
}

// send queues a super-packet of a port of this node. frame, metadata and ip, must
// not change until flush.
func (t *tunWriter) send(to *portWriter, macs ether.Addrs, frame []byte, ip *encap.IP, packets, size int) {
	t.accepted += uint64(len(frame))
	piece := pkt.Piece(frame)
	if n := len(t.queued); n > 0 {
		if last := &t.queued[n-1]; last.to == to && last.device.macs == macs && pkt.Supersedes(ip, &last.ip) {
			last.pieces[0], last.ip = piece, *ip
			last.packets += packets
			last.size += size
			return
		}
	}
	t.add(tunWrite{to: to, device: device{macs: macs}, ip: *ip, packets: packets, size: size}, piece)
}

// add queues a super-packet in pieces, whose bytes must not change until flush.
func (t *tunWriter) add(w tunWrite, pieces ...unix.Iovec) {
	if len(t.queued) == maxWrites || len(t.pieces)+len(pieces) > maxPieces {
		t.flush()
	}
	at := len(t.pieces)
	t.pieces = append(t.pieces, pieces...)
	w.pieces = t.pieces[at:]
	t.queued = append(t.queued, w)
}

// flush writes everything that is queued.
func (t *tunWriter) flush() {
	for rest := t.queued; len(rest) > 0; {
		n := min(len(rest), uring.Entries)
		if n == 1 || t.ring == nil {
			n = 1
			t.writeOne(&rest[0])
		} else {
			t.writeBatch(rest[:n])
		}
		rest = rest[n:]
	}
	clear(t.queued)
	clear(t.pieces)
	t.queued, t.pieces = t.queued[:0], t.pieces[:0]
}

// writeOne writes one super-packet.
func (t *tunWriter) writeOne(w *tunWrite) {
	if w.translate() {
		w.finish(writeSuper(w.device.queue, t.forDevice(w, 0)))
	}
}

// forDevice returns the pieces that the device gets for write number i of a system call.
func (t *tunWriter) forDevice(w *tunWrite, i int) []unix.Iovec {
	if i == 0 {
		t.framed = t.framed[:0]
	}
	if !w.device.ethernet {
		return w.pieces
	}
	at := len(t.framed)
	t.framed = w.device.appendFrame(t.framed, &t.headers[i], w.pieces...)
	return t.framed[at:]
}

// writeBatch writes several super-packets with one system call.
func (t *tunWriter) writeBatch(some []tunWrite) {
	written := some[:0]
	for _, w := range some {
		if w.translate() {
			t.ring.PrepWritev(w.device.queue.FD(), t.forDevice(&w, len(written)))
			written = append(written, w)
		}
	}
	for i, result := range t.ring.Submit() {
		w, err := &written[i], result.Err()
		if errors.Is(err, unix.EOPNOTSUPP) { // Linux before 6.4
			t.ring = nil
		}
		if err != nil { // the ring may have failed, for lack of memory for example
			err = writeSuper(w.device.queue, t.forDevice(w, 0))
		}
		w.finish(err)
	}
}

// writeSuper is replaced by tests.
var writeSuper = (*tun.Queue).Writev

// finish accounts for a write that returned err. Some kernels refuse super-packets with
// EINVAL if the last wire packet is small (see [tun.RefusesSuperPackets]). Then finish
// writes the wire packets one by one.
func (w *tunWrite) finish(err error) {
	packets, size := w.packets, w.size
	if errors.Is(err, unix.EINVAL) {
		var sent, bytes int
		sent, bytes, err = w.device.writeSplit(w.pieces)
		w.to.count(nil, sent, bytes)
		packets, size = packets-sent, size-bytes
	}
	if packets > 0 {
		w.to.count(err, packets, size)
	}
	w.to.tapPieces(err, w.pieces)
}

// writeSplit writes the wire packets of a super-packet until one is refused. It
// returns the number and the size in bytes of those that were written.
func (d device) writeSplit(pieces []unix.Iovec) (packets, size int, err error) {
	whole := largeFrames.Get().(*[pkt.MetaLen + pkt.MaxIP]byte)
	defer largeFrames.Put(whole)
	p := packet{frame: joinPieces(whole[:0], pieces)}
	if err := p.parse(); err != nil || p.plan.Count() == 1 {
		return 0, 0, unix.EINVAL
	}
	single := largeFrames.Get().(*[pkt.MetaLen + pkt.MaxIP]byte)
	defer largeFrames.Put(single)
	for i := range p.plan.Count() {
		n := p.plan.Put(single[:], make([]byte, pkt.MetaLen), 0, i, i+1) // metadata of a complete packet: zeros
		if err := d.writeWhole(single[:n]); err != nil {
			return packets, size, err
		}
		packets++
		size += n - pkt.MetaLen
	}
	return packets, size, nil
}

func (t *tunWriter) empty() bool { return len(t.queued) == 0 }

// newRing is replaced by tests.
var newRing = uring.New

// ring creates an io_uring, which Close closes. It returns nil if the machine does not
// have it: each frame then takes its own system call.
func (s *Switch) ring() *uring.Ring {
	if s.noRing {
		return nil
	}
	r, err := newRing()
	if err != nil {
		s.log.Info("no io_uring: forwarding takes more CPU time", "error", err)
		s.noRing = true
		return nil
	}
	s.rings = append(s.rings, r)
	return r
}
