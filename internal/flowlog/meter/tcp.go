package meter

import (
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flowlog"
)

// A stream is one direction of a TCP connection.
type stream struct {
	next     uint32 // the sequence number behind the last byte so far
	seen     bool   // next is valid
	fin      bool
	finAcked bool
}

// advance returns by how many bytes a segment that ends at end extends the stream. So retransmissions do not count.
func (s *stream) advance(end uint32) uint64 {
	more := int32(end - s.next)
	if more <= 0 || s.fin {
		return 0
	}
	s.next = end
	return uint64(more)
}

// segment counts a TCP segment.
func (t *table) segment(p *packet) {
	tcp := encap.TCP(p.transport)
	flags, size := tcp.Flags(), max(p.length-tcp.HeaderLen(), 0)
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.flows[p.key]
	switch {
	case flags&(encap.TCPFlagSYN|encap.TCPFlagACK) == encap.TCPFlagSYN:
		t.synLocked(f, p)
		return
	case f != nil:
	case size == 0 || flags&encap.TCPFlagRST != 0:
		return
	default: // it began before the node did, or was evicted
		f = t.beginLocked(p, guessOpener(p))
		f.guessed, f.counted = true, true
	}
	f.last = t.clock
	if flags&encap.TCPFlagRST != 0 {
		t.resetLocked(f, p)
	} else if f.track(p.dir, tcp, size) {
		t.endLocked(p.key, f)
	}
}

func (t *table) synLocked(f *flow, p *packet) {
	isn := encap.TCP(p.transport).Seq()
	if f != nil && f.opener == p.dir && f.isn == isn {
		f.last = t.clock // a retransmission
		return
	}
	if f != nil {
		t.endLocked(p.key, f)
	}
	f = t.beginLocked(p, p.dir)
	f.isn, f.streams[p.dir] = isn, stream{next: isn + 1, seen: true}
}

func (t *table) resetLocked(f *flow, p *packet) {
	if !f.answered && !f.guessed {
		if p.dir == f.opener {
			return // for an earlier connection with these ports; the SYN will come again
		}
		t.failLocked(p.key, f, flowlog.Refused)
	}
	t.endLocked(p.key, f)
}

// track counts a segment that is neither the first SYN nor a reset. It reports whether the connection has ended.
func (f *flow) track(dir direction, tcp encap.TCP, size int) (closed bool) {
	own, other := &f.streams[dir], &f.streams[dir.reverse()]
	seq, syn := tcp.Seq(), tcp.Flags()&encap.TCPFlagSYN != 0
	if syn {
		seq++
	}
	if !own.seen {
		if !syn && !f.guessed {
			return false // of an earlier connection with these ports
		}
		own.next, own.seen = seq, true
		f.answered = other.seen
	}
	fin := tcp.Flags()&encap.TCPFlagFIN != 0
	if size > 0 || fin {
		f.bytes += own.advance(seq + uint32(size))
	}
	own.fin = own.fin || fin
	other.finAcked = other.finAcked || other.fin && tcp.Ack() == other.next+1
	return own.finAcked && other.finAcked
}

// guessOpener returns who has opened a flow whose start the meter has not seen: servers have the lower ports.
func guessOpener(p *packet) direction {
	if p.key.localPort < p.key.remotePort {
		return in
	}
	return out
}
