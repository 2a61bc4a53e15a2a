package wire

import (
	"net/netip"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/flow/flowtrack"
)

// HasOpen reports whether one of the guest's addresses has an open connection.
func (t *Conntrack) HasOpen(addr netip.Addr) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for k, c := range t.conns {
		if k.Local().Addr() == addr && c.isOpen() {
			return true
		}
	}
	return false
}

// Resets returns the segments that end the connections of an address at their peers.
//
// A peer accepts a reset only with the sequence number that it expects (RFC 5961 section 3.2). That is the number
// after the guest's last byte or, after a loss, the peer's last acknowledgment. The peer answers any other reset with
// an acknowledgment, so the next call has the right number.
func (t *Conntrack) Resets(addr netip.Addr) (frames [][]byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for k, c := range t.conns {
		if k.Local().Addr() != addr || !c.isOpen() {
			continue
		}
		frames = append(frames, segment(k, encap.TCPFlagRST, c.acked, 0, 0))
		if c.next != c.acked {
			frames = append(frames, segment(k, encap.TCPFlagRST, c.next, 0, 0))
		}
	}
	return frames
}

// ResetsFrom returns the segments that end, at one of the guest's addresses, its connections to a peer that is gone.
func (t *Conntrack) ResetsFrom(peer, addr netip.Addr) (frames [][]byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for k, c := range t.conns {
		if k.Local().Addr() == addr && k.Remote().Addr() == peer {
			frames = append(frames, append(make([]byte, pkt.MetaLen), encap.NewTCPSegment(k.Remote(), k.Local(), encap.TCPFlagRST, c.ack, 0, 0)...))
		}
	}
	return frames
}

// KeepAlives returns a keep-alive (RFC 9293 section 3.8.4) for each open connection. A keep-alive and its answer
// add the connection to the manager's table.
func (t *Conntrack) KeepAlives() (frames [][]byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for k, c := range t.conns {
		if c.isOpen() {
			frames = append(frames, segment(k, encap.TCPFlagACK, c.acked-1, c.ack, c.window))
		}
	}
	return frames
}

// segment returns a segment without data from the guest to the peer.
func segment(k key, flags uint16, seq, ack uint32, window uint16) []byte {
	return append(make([]byte, pkt.MetaLen), encap.NewTCPSegment(k.Local(), k.Remote(), flags, seq, ack, window)...)
}

// Flows returns the open connections. The opener is unknown if the table has not seen the handshake.
func (t *Conntrack) Flows() (flows []flowtrack.Flow) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for k, c := range t.conns {
		if c.isOpen() {
			flows = append(flows, k.Flow(c.opener))
		}
	}
	return flows
}
