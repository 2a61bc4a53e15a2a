package conntrack

import (
	"encoding/binary"
	"net/netip"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
)

// HasOpen reports whether one of the guest's addresses has an open connection.
func (t *Table) HasOpen(addr netip.Addr) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for k, c := range t.conns {
		if netip.AddrFrom4(k.guest) == addr && c.isOpen() {
			return true
		}
	}
	return false
}

// Resets returns the segments that end the connections of an address at their peers.
//
// A peer accepts only the exact sequence number that it expects (RFC 5961 section 3.2). That is the one
// after all that the guest has sent, or after a loss the one of its own last acknowledgment. It answers
// others with an acknowledgment, after which the next call returns the right one.
func (t *Table) Resets(addr netip.Addr) (frames [][]byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for k, c := range t.conns {
		if netip.AddrFrom4(k.guest) != addr || !c.isOpen() {
			continue
		}
		frames = append(frames, k.segment(encap.TCPFlagRST, c.acked, 0, 0))
		if c.next != c.acked {
			frames = append(frames, k.segment(encap.TCPFlagRST, c.next, 0, 0))
		}
	}
	return frames
}

// KeepAlives returns a keep-alive (RFC 9293 section 3.8.4) for each open connection. With its answer it adds
// the connection to the tables that it passes.
func (t *Table) KeepAlives() (frames [][]byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for k, c := range t.conns {
		if c.isOpen() {
			frames = append(frames, k.segment(encap.TCPFlagACK, c.acked-1, c.ack, c.window))
		}
	}
	return frames
}

// segment returns a segment without data from the guest to the peer.
func (k key) segment(flags uint16, seq, ack uint32, window uint16) []byte {
	frame := make([]byte, pkt.MetaLen+encap.IPv4HeaderLen+encap.TCPHeaderLen)
	ip := encap.PutIPv4(frame[pkt.MetaLen:], netip.AddrFrom4(k.guest), netip.AddrFrom4(k.peer), encap.ProtocolTCP, encap.TCPHeaderLen)
	tcp := encap.TCP(frame[pkt.MetaLen+encap.IPv4HeaderLen:])
	binary.BigEndian.PutUint16(tcp, k.guestPort)
	binary.BigEndian.PutUint16(tcp[2:], k.peerPort)
	tcp.SetSeq(seq)
	binary.BigEndian.PutUint32(tcp[8:], ack)
	tcp[12] = encap.TCPHeaderLen / 4 << 4
	tcp.SetFlags(flags)
	binary.BigEndian.PutUint16(tcp[14:], window)
	tcp.SetChecksum(encap.Checksum(tcp, ip.PseudoSum(encap.ProtocolTCP, len(tcp))))
	return frame
}
