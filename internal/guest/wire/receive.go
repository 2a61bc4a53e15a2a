package wire

import (
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"net/netip"
	"sync"

	"github.com/ovnd/ovnd/crypto/aead"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

// A receiver joins wire packets to super-packets (GRO) and delivers them. It is for one
// goroutine.
type receiver struct {
	link      *Link
	joiner    *pkt.Joiner
	joined    [pkt.MaxSuper]byte
	authentic [maxRunPackets]bool
}

var receivers = sync.Pool{New: func() any { return newReceiver() }}

func newReceiver() *receiver { return &receiver{joiner: pkt.NewJoiner()} }

// readPackets reads and delivers a frame of packets.
func (l *Link) readPackets(conn io.Reader, length int) error {
	var field [2]byte
	length -= len(field)
	if length <= 0 || length > pkt.MaxIP {
		return fmt.Errorf("%w: a frame of packets has the invalid length %d", ErrProtocol, length)
	}
	if _, err := io.ReadFull(conn, field[:]); err != nil {
		return err
	}
	size := int(binary.BigEndian.Uint16(field[:]))
	if length > size*maxRunPackets {
		return fmt.Errorf("%w: a frame has too many packets: %d bytes, in packets of %d", ErrProtocol, length, size)
	}
	buf := buffers.Get().(*[bufferLen]byte)
	defer buffers.Put(buf)
	end := 0
	for ; length > 0; length -= size {
		start := end + pkt.MetaLen
		end = start + min(size, length)
		if _, err := io.ReadFull(conn, buf[start:end]); err != nil {
			return err
		}
	}
	r := receivers.Get().(*receiver)
	defer receivers.Put(r)
	r.link = l
	for b := buf[:end]; len(b) > 0; {
		n := min(pkt.MetaLen+size, len(b))
		r.add(b[:n])
		b = b[n:]
	}
	r.flush()
	return nil
}

// open opens and adds at most maxRunPackets datagrams with one index. All but the last have size bytes,
// and none is shorter than overhead.
func (r *receiver) open(k *keys, run []byte, size int, from netip.AddrPort) {
	p, count := k.path, (len(run)+size-1)/size
	if p.link.clockJumped() { // the replay window may have gone back
		p.link.cfg.Counters.Drop(DropDisconnected, count)
		p.link.Abort()
		return
	}
	if r.link != p.link {
		r.flush()
		r.link = p.link
	}
	k.opener.Open(run, size, r.authentic[:count])
	highest, forged := uint64(0), 0
	for i := 0; len(run) > 0; i++ {
		d := run[:min(size, len(run))]
		run = run[len(d):]
		if !r.authentic[i] {
			p.link.cfg.Counters.Drop(DropBadSealed, 1)
			forged++
			continue
		}
		counter := binary.BigEndian.Uint64(d[4:])
		highest = max(highest, counter)
		switch {
		case !p.window.ValidateCounter(counter, math.MaxInt64):
			p.link.cfg.Counters.Drop(DropReplayed, 1)
		case d[0] == datagramPacket:
			r.add(d[aead.HeaderLen-pkt.MetaLen : len(d)-aead.TagLen])
		default:
			r.joiner.Flush() // for a barrier
			p.handleProbe(d, from)
		}
	}
	k.noteOpened(highest, forged)
}

// add takes a wire packet after room for metadata.
func (r *receiver) add(frame []byte) {
	b := frame[pkt.MetaLen:]
	if r.joiner.Extend(b, false) {
		return
	}
	ip, err := encap.ParseIP(b)
	if err != nil || ip.Is6() {
		r.link.cfg.Counters.Drop(DropMalformed, 1)
		return
	}
	r.joiner.Add(r, frame, ip, false)
}

func (r *receiver) flush() {
	r.joiner.Flush()
	r.link = nil
}

// WriteSuper implements [pkt.Writer].
func (r *receiver) WriteSuper(pieces []pkt.Iovec, packets, size int) {
	frame := pkt.Bytes(&pieces[0])
	if len(pieces) > 1 {
		frame = r.joined[:0]
		for i := range pieces {
			frame = append(frame, pkt.Bytes(&pieces[i])...)
		}
	}
	l := r.link
	if p := l.path.Load(); p != nil {
		p.probeIfDue(l.now())
	}
	l.cfg.Counters.received(packets, size)
	l.cfg.Deliver(frame, packets)
}

// JoinsUDP implements [pkt.Writer].
func (r *receiver) JoinsUDP() bool { return false }

// Addrs returns the source and the destination of a frame that [Config.Deliver] got.
func Addrs(frame []byte) (src, dst netip.Addr) {
	ip := frame[pkt.MetaLen:]
	return netip.AddrFrom4([4]byte(ip[12:])), netip.AddrFrom4([4]byte(ip[16:]))
}
